package gate_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/access"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/rpctest"
)

// ticketFixture has two servers and three hosts. The VM web runs on first. Only second can also take VMs.
type ticketFixture struct {
	*rpctest.World
	t                                      *testing.T
	leader, follower, first, second, third *rpctest.Node
	migrations                             *rpctest.EchoMigrations
	kernel, unused                         *blixardv1.ImageRef
}

func newTicketFixture(t *testing.T, nix bool) *ticketFixture {
	t.Parallel()
	quiet := slog.New(slog.DiscardHandler)
	b := &ticketFixture{t: t, leader: &rpctest.Node{Log: quiet}, follower: &rpctest.Node{Log: quiet}, migrations: rpctest.NewEchoMigrations()}
	endless := rpctest.Closures{rpctest.StorePath: func(ctx context.Context, w io.Writer) error {
		io.WriteString(w, "secret")
		<-ctx.Done()
		return ctx.Err()
	}}
	for _, n := range []**rpctest.Node{&b.first, &b.second, &b.third} {
		*n = &rpctest.Node{HostOnly: true, Log: quiet, Closures: endless, Migrations: b.migrations}
	}
	b.World = rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, b.leader, b.follower, b.first, b.second, b.third)
	b.kernel = b.addImage("kernel")
	b.unused = b.addImage("unused")
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: b.kernel}}}
	if nix {
		spec = &blixardv1.VMSpec{Prebuild: 1, Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}}
	}
	spec.Interfaces = []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("none")}}
	b.BootHost(b.first.ID)
	vm := b.must(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: spec}}})
	b.BootHost(b.second.ID)
	o := &logv1.Observation{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Sequence: 1, Attempt: 1, Phase: logv1.Phase_PHASE_RUNNING,
		SpecGeneration: 1, BuiltGeneration: 1, AssignmentRevision: vm.AssignmentRevision, Lease: vm.Placement.TargetLease, LeaseMs: vm.Placement.TargetLeaseMs}
	if nix {
		o.Runner = &logv1.Runner{StorePath: rpctest.StorePath}
	}
	h := b.State.Node(b.first.ID).Host
	b.must(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: b.first.ID, BootId: h.BootId, Epoch: h.Epoch, Observations: []*logv1.Observation{o}}}})
	return b
}

func (b *ticketFixture) must(cmd *logv1.Command) *logv1.VM {
	b.t.Helper()
	r, err := b.leader.Do(b.t.Context(), cmd)
	if err != nil || r[0].GetError() != nil {
		b.t.Fatal(r, err)
	}
	return r[0].GetVm()
}

func (b *ticketFixture) addImage(content string) *blixardv1.ImageRef {
	a := &blixardv1.ImageRef{Digest: rpctest.DigestOf([]byte(content)), SizeBytes: uint64(len(content))}
	if err := b.leader.Artifacts.Put(b.t.Context(), strings.NewReader(content), a.Digest, a.SizeBytes); err != nil {
		b.t.Fatal(err)
	}
	b.must(&logv1.Command{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: &logv1.AnnounceArtifactOp{Digest: a.Digest, Size: a.SizeBytes, NodeId: b.leader.ID}}})
	return a
}

func (b *ticketFixture) evict(n *rpctest.Node) {
	b.must(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: n.Name, Lost: true, Evict: true}}})
}

func (b *ticketFixture) advance(d time.Duration, down bool) {
	b.Lock()
	defer b.Unlock()
	b.Passed = b.Passed + uint64(d)
	b.Down = down
}

// passed is the response to a request of expect that has passed the gate, because streams require POST.
const passed = "405 Method Not Allowed"

// expect sends a request with a ticket, and looks for a text in the status or the error.
func (b *ticketFixture) expect(want string, from, to *rpctest.Node, path, object, ticket string) {
	b.t.Helper()
	r, _ := http.NewRequestWithContext(b.t.Context(), http.MethodGet, "https://"+to.Address+path, nil)
	r.Header.Set(gate.TicketHeader, ticket)
	r.Header.Set(gate.ObjectHeader, object)
	r.Header.Set(gate.GuestHeader, "1-1")
	resp, err := client.Transport(rpctest.Trusting(from.TLS.WithToken(nil))).RoundTrip(r)
	if err != nil {
		b.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	if got := resp.Status + string(body); !strings.Contains(got, want) {
		b.t.Errorf("%s at %s, %s: %s, want %q", from.Name, to.Name, path, got, want)
	}
}

func TestHostAcceptsOnlyTheRightTicket(t *testing.T) {
	b := newTicketFixture(t, true)
	path := hostv1connect.HostServiceReadClosureProcedure
	use := access.TicketUse{Holder: b.second.Key, Purpose: logv1.Purpose_PURPOSE_BUILD, Object: rpctest.StorePath}
	issued, err := gate.RequestTicket(b.second.Server.Gate, t.Context(), use, b.first.Address)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := gate.RequestTicket(b.third.Server.Gate, t.Context(), use, b.first.Address); !apierr.IsDenial(err) {
		t.Errorf("the ticket of another host: %v", err)
	}
	if _, err := b.third.Server.Hosts.OpenClosure(t.Context(), b.first.Address, rpctest.StorePath, nil); !apierr.IsDenial(err) {
		t.Errorf("a host that does not need the build: %v", err)
	}
	b.expect(passed, b.second, b.first, path, rpctest.StorePath, issued.Signed)
	b.expect("has no ticket", b.second, b.first, path, rpctest.StorePath, "")
	b.expect("for another holder", b.second, b.first, hostv1connect.HostServiceWriteClosureProcedure, rpctest.StorePath, issued.Signed)
	b.expect("has no ticket", b.second, b.first, gate.MetricsPath, rpctest.StorePath, issued.Signed)
	b.expect("for another holder", b.third, b.first, path, rpctest.StorePath, issued.Signed)
	b.expect("for another holder, host", b.second, b.third, path, rpctest.StorePath, issued.Signed)
	b.expect("purpose", b.second, b.first, hostv1connect.HostServiceReadLogProcedure, rpctest.StorePath, issued.Signed)
	b.expect("object", b.second, b.first, path, rpctest.StorePath+"x", issued.Signed)

	issued.Ticket.Deadline++
	sign := func(by *mtls.TLS, cluster string, generation uint64) string {
		signed, _ := by.SignTicket(cluster, generation, logv1.Encode(issued.Ticket))
		return signed
	}
	var parts map[string][]byte
	if err := json.Unmarshal([]byte(issued.Signed), &parts); err != nil {
		t.Fatal(err)
	}
	parts["Ticket"] = logv1.Encode(issued.Ticket)
	altered, _ := json.Marshal(parts)
	for _, forged := range []string{
		"x", "{}", string(altered), sign(b.second.TLS, "test", 1), sign(rpctest.NewAuthority(t).NodeCert("n1"), "test", 1),
		sign(b.leader.TLS, "other", 1), sign(b.leader.TLS, "test", 2),
	} {
		b.expect("not signed by a server", b.second, b.first, path, rpctest.StorePath, forged)
	}
	b.advance(time.Minute, false)
	b.expect(passed, b.second, b.first, path, rpctest.StorePath, issued.Signed)
	b.advance(1, false)
	b.expect("has expired", b.second, b.first, path, rpctest.StorePath, issued.Signed)
}

func TestServerNeedsATicketWhileTheHostHasALease(t *testing.T) {
	b := newTicketFixture(t, false)
	for _, path := range []string{
		hostv1connect.HostServiceReadLogProcedure, hostv1connect.HostServiceReadDiskProcedure, hostv1connect.HostServiceWriteDiskProcedure,
		hostv1connect.HostServiceCaptureDisksProcedure,
		blixardv1connect.GuestServiceExecVMProcedure, blixardv1connect.GuestServiceCopyToVMProcedure, blixardv1connect.GuestServiceSignalVMProcedure,
		blixardv1connect.GuestServiceCopyFromVMProcedure, blixardv1connect.GuestServiceWriteVMConsoleProcedure, blixardv1connect.GuestServiceListVMProcessesProcedure,
	} {
		b.expect("requires a ticket", b.follower, b.first, path, rpctest.StorePath, "")
	}
	b.first.Logs.Append("hello")
	for _, down := range []bool{false, true} {
		b.advance(0, down)
		stream, err := rpctest.Dial(t, b.follower.TLS, b.follower).API.VM.StreamVMLogs(t.Context(), &blixardv1.StreamVMLogsRequest{Name: "web"})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for stream.Receive() {
			got += string(stream.Msg().Data)
		}
		if err := stream.Err(); err != nil || got != "hello" {
			t.Errorf("without a quorum: %t: %q, %v", down, got, err)
		}
		b.expect("has no ticket", b.second, b.first, hostv1connect.HostServiceReadLogProcedure, rpctest.StorePath, "")
	}
}

// A linearizable read waits for the writes of the leader.
func TestHostGetsTicketFromLeaderWithSlowDisk(t *testing.T) {
	b := newTicketFixture(t, true)
	b.QuorumDelay.Store(int64(2100 * time.Millisecond))

	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+b.first.Address+hostv1connect.HostServiceReadClosureProcedure, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set(gate.ObjectHeader, rpctest.StorePath)
	if _, err := b.second.Server.Gate.WithTicket(r); err != nil {
		t.Error(err)
	}
}

func TestHostDownloadsOnlyTheImagesOfItsVMs(t *testing.T) {
	b := newTicketFixture(t, false)
	for _, n := range []*rpctest.Node{b.first, b.second} {
		for _, a := range []*blixardv1.ImageRef{b.kernel, b.unused} {
			r, err := n.Server.Hosts.Fetch(t.Context(), b.leader.Address, a.Digest)
			if err == nil {
				r.Close()
			}
			if needed := n == b.first && a == b.kernel; (needed && err != nil) || (!needed && !apierr.IsDenial(err)) {
				t.Errorf("%s, needed: %t: %v", n.Name, needed, err)
			}
		}
	}
	req := &hostv1.ReadArtifactRequest{Digest: b.unused.Digest}
	ctx, call := connect.NewClientContext(t.Context())
	call.RequestHeader().Set(gate.ObjectHeader, b.kernel.Digest)
	stream, err := client.Service(rpctest.Dial(t, b.first.TLS, b.leader), hostv1connect.NewHostServiceClient).ReadArtifact(ctx, req)
	if err != nil || stream.Receive() {
		t.Errorf("a header with another digest: %v", err)
	}
	err = b.follower.Server.Hosts.WriteArtifact(t.Context(), b.State.Node(b.third.ID), b.unused, func(send func([]byte) error) error {
		return send([]byte("unused"))
	})
	if _, has := b.third.Artifacts.Has(b.unused.Digest); err != nil || !has {
		t.Errorf("the host that evaluates a flake does not get it: %v", err)
	}
}

func TestOpenCopyEndsWithItsRight(t *testing.T) {
	t.Parallel()
	for why, end := range map[string]func(*ticketFixture){
		"has expired": func(b *ticketFixture) { b.advance(2*time.Minute, true) },
		"not a member": func(b *ticketFixture) {
			b.advance(2*time.Minute, false) // the host renews the ticket
			time.Sleep(gate.RecheckEvery * 3 / 2)
			b.evict(b.second)
		},
	} {
		t.Run(why, func(t *testing.T) {
			b := newTicketFixture(t, true)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			r, err := b.second.Server.Hosts.OpenClosure(ctx, b.first.Address, rpctest.StorePath, nil)
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			end(b)
			if got, err := io.ReadAll(r); err == nil || !strings.Contains(err.Error(), why) {
				t.Errorf("%q, %v", got, err)
			}
		})
	}
}

func TestMigrationBetweenHostsEndsWithItsRight(t *testing.T) {
	b := newTicketFixture(t, false)
	vm := b.must(&logv1.Command{Op: &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: "web"}}})
	open := func(from *rpctest.Node) (hostapi.Stream, error) {
		return from.Server.Hosts.OpenTransfer(t.Context(), hostapi.Transfer{Node: b.second.ID, Address: b.second.Address, UID: vm.Uid, Migration: vm.Migration.Id})
	}
	if _, err := open(b.third); !apierr.IsDenial(err) {
		t.Errorf("another host: %v", err)
	}
	s, err := open(b.first)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if got := <-b.migrations.Admitted; got.Node != b.first.ID {
		t.Errorf("%+v", got)
	}
	b.evict(b.first)
	select {
	case <-b.migrations.Ended:
	case <-time.After(time.Minute):
		t.Error("the transfer continues")
	}
}

// The gate sees only the header, so each handler must compare it with the request.
func TestTicketDoesNotOpenAnotherObject(t *testing.T) {
	b := newTicketFixture(t, false)
	ctx, call := connect.NewClientContext(t.Context())
	call.RequestHeader().Set(gate.ObjectHeader, "permitted")
	withTickets := b.follower.Server.Gate.HTTPClient()
	url := "https://" + b.first.Address
	host := hostv1connect.NewHostServiceClient(withTickets, url)
	results := map[string]error{
		hostv1connect.HostServiceReadArtifactProcedure:     firstError(host.ReadArtifact(ctx, &hostv1.ReadArtifactRequest{Digest: b.kernel.Digest})),
		hostv1connect.HostServiceReadClosureProcedure:      firstError(host.ReadClosure(ctx, &hostv1.ReadClosureRequest{StorePath: rpctest.StorePath})),
		hostv1connect.HostServiceListClosureProcedure:      firstError(host.ListClosure(ctx, &hostv1.ListClosureRequest{StorePath: rpctest.StorePath})),
		hostv1connect.HostServiceReadLogProcedure:          firstError(host.ReadLog(ctx, &hostv1.ReadLogRequest{VmUid: "1-1"})),
		hostv1connect.HostServiceReadDiskProcedure:         firstError(host.ReadDisk(ctx, &hostv1.ReadDiskRequest{VolumeUid: "1-1"})),
		hostv1connect.HostServiceCaptureDisksProcedure:     firstError(host.CaptureDisks(ctx, &hostv1.CaptureDisksRequest{})),
		hostv1connect.HostServiceReadMovingVolumeProcedure: firstError(host.ReadMovingVolume(ctx, &hostv1.ReadMovingVolumeRequest{VmUid: "1-1"})),
	}
	_, results[hostv1connect.HostServiceInspectDomainsProcedure] = host.InspectDomains(ctx, &hostv1.InspectDomainsRequest{VmUid: "1-1"})

	closure, err := host.WriteClosure(ctx)
	if err != nil {
		t.Fatal(err)
	}
	closure.Send(&hostv1.WriteClosureRequest{Part: &hostv1.WriteClosureRequest_StorePath{StorePath: rpctest.StorePath}})
	_, results[hostv1connect.HostServiceWriteClosureProcedure] = closure.CloseAndReceive()

	write, err := host.WriteDisk(ctx)
	if err != nil {
		t.Fatal(err)
	}
	write.Send(&hostv1.WriteDiskRequest{Part: &hostv1.WriteDiskRequest_VolumeUid{VolumeUid: "1-1"}})
	_, results[hostv1connect.HostServiceWriteDiskProcedure] = write.CloseAndReceive()

	r, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, url+gate.MigrationPath+"?uid=1-1&migration=1", nil)
	r.Header = http.Header{
		gate.ObjectHeader: {"permitted"}, "Upgrade": {"blixard-migration-v1"}, "Blixard-Cluster": {"test"}, "Blixard-To": {fmt.Sprint(b.first.ID)},
	}
	resp, err := withTickets.Do(r)
	if err != nil || resp.StatusCode != http.StatusForbidden {
		t.Fatal(resp, err)
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	results[gate.MigrationPath] = errors.New(string(body))

	for path := range gate.Purposes {
		if err := results[path]; err == nil || !strings.Contains(err.Error(), "different objects") {
			t.Errorf("%s: %v", path, err)
		}
	}
}

// firstError returns the error of a stream that has no messages.
func firstError[M any](stream *connect.ServerStreamForClient[M], err error) error {
	if err != nil {
		return err
	}
	defer stream.Close()
	stream.Receive()
	return stream.Err()
}

// A host may call no method of another host without a ticket. A ticket for one method opens no other.
func TestTicketOpensOnlyItsMethod(t *testing.T) {
	b := newTicketFixture(t, true)
	use := access.TicketUse{Holder: b.second.Key, Purpose: logv1.Purpose_PURPOSE_BUILD, Object: rpctest.StorePath}
	issued, err := gate.RequestTicket(b.second.Server.Gate, t.Context(), use, b.first.Address)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range append(procedures("blixard.host.v1"), gate.MigrationPath) {
		b.expect("has no ticket", b.second, b.first, path, rpctest.StorePath, "")
		want := "has no ticket"
		if gate.Purposes[path] == use.Purpose {
			want = passed
		} else if gate.Purposes[path] != 0 {
			want = "purpose"
		}
		b.expect(want, b.second, b.first, path, rpctest.StorePath, issued.Signed)
	}
}
