package rpc

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
)

// fetcherWith returns a Fetcher that has no tickets.
func fetcherWith(t *mtls.TLS) *Fetcher {
	return &Fetcher{tls: t, http: &http.Client{Transport: client.Transport(t)}}
}

func withoutTicket(r *http.Request) (*http.Request, error) { return r, nil }

// ticketBench has two servers and three hosts. The VM web runs on first. Only second can also take VMs.
type ticketBench struct {
	*world
	t                                      *testing.T
	leader, follower, first, second, third *node
	arrivals                               *echoArrivals
	kernel, unused                         *logv1.Artifact
}

func newTicketBench(t *testing.T, nix bool) *ticketBench {
	t.Parallel()
	quiet := slog.New(slog.DiscardHandler)
	b := &ticketBench{t: t, leader: &node{log: quiet}, follower: &node{log: quiet}, arrivals: newFakeArrivals()}
	endless := fakeClosures{somePath: func(ctx context.Context, w io.Writer) error {
		io.WriteString(w, "secret")
		<-ctx.Done()
		return ctx.Err()
	}}
	for _, n := range []**node{&b.first, &b.second, &b.third} {
		*n = &node{hostOnly: true, log: quiet, closures: endless, arrivals: b.arrivals}
	}
	b.world = startCluster(t, newAuthority(t).nodeCert, b.leader, b.follower, b.first, b.second, b.third)
	b.kernel, b.unused = b.addImage("kernel"), b.addImage("unused")
	spec := &logv1.VMSpec{Source: &logv1.VMSpec_Image{Image: &logv1.Image{Kernel: b.kernel}}}
	if nix {
		spec = &logv1.VMSpec{Prebuild: 1, Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{}}}
	}
	b.bootHost(b.first.id)
	vm := b.must(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: spec}}})
	b.bootHost(b.second.id)
	o := &logv1.Observation{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Sequence: 1, Attempt: 1, Phase: logv1.Phase_PHASE_RUNNING,
		SpecGeneration: 1, BuiltGeneration: 1, AssignmentRevision: vm.AssignmentRevision, Lease: vm.Placement.TargetLease, LeaseMs: vm.Placement.TargetLeaseMs}
	if nix {
		o.Runner = &logv1.Runner{StorePath: somePath}
	}
	h := b.state.Node(b.first.id).Host
	b.must(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: b.first.id, BootId: h.BootId, Epoch: h.Epoch, Observations: []*logv1.Observation{o}}}})
	return b
}

func (b *ticketBench) must(cmd *logv1.Command) *logv1.VM {
	b.t.Helper()
	r, err := b.leader.Do(b.t.Context(), cmd)
	if err != nil || r.GetError() != nil {
		b.t.Fatal(r, err)
	}
	return r.GetVm()
}

func (b *ticketBench) addImage(content string) *logv1.Artifact {
	a := &logv1.Artifact{Digest: digestOf([]byte(content)), Size: uint64(len(content))}
	if err := b.leader.blobs.Put(b.t.Context(), strings.NewReader(content), a.Digest, a.Size); err != nil {
		b.t.Fatal(err)
	}
	b.must(&logv1.Command{Op: &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: a.Digest, Size: a.Size, NodeId: b.leader.id}}})
	return a
}

func (b *ticketBench) evict(n *node) {
	b.must(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: n.name, Lost: true, Evict: true}}})
}

func (b *ticketBench) advance(d time.Duration, down bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.passed, b.down = b.passed+uint64(d), down
}

// expect sends a request with a ticket, and looks for a text in the status or the error.
func (b *ticketBench) expect(want string, from, to *node, path, ticket string) {
	b.t.Helper()
	r, _ := http.NewRequestWithContext(b.t.Context(), http.MethodGet, "https://"+to.address+path, nil)
	r.Header.Set(ticketHeader, ticket)
	r.Header.Set(guestHeader, "1-1")
	resp, err := client.Transport(trusting(from.tls.WithToken(nil))).RoundTrip(r)
	if err != nil {
		b.t.Fatal(err)
	}
	defer resp.Body.Close()
	got := []byte(resp.Status)
	if resp.StatusCode != http.StatusOK {
		got, _ = io.ReadAll(resp.Body)
	}
	if !strings.Contains(string(got), want) {
		b.t.Errorf("%s at %s, %s: %s, want %q", from.name, to.name, path, got, want)
	}
}

func TestHostAcceptsOnlyTheRightTicket(t *testing.T) {
	b, path := newTicketBench(t, true), closurePath+"?path="+somePath
	use := cluster.Use{Holder: b.second.key, Purpose: logv1.Purpose_PURPOSE_BUILD, Object: somePath}
	issued, err := b.second.server.requestTicket(t.Context(), use, b.first.address)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := b.third.server.requestTicket(t.Context(), use, b.first.address); !isDenial(err) {
		t.Errorf("the ticket of another host: %v", err)
	}
	if _, err := b.third.server.Fetcher().Closure(t.Context(), b.first.address, somePath); !isDenial(err) {
		t.Errorf("a host that does not need the build: %v", err)
	}
	b.expect("200 OK", b.second, b.first, path, issued.Signed)
	b.expect("has no ticket", b.second, b.first, path, "")
	b.expect("has no ticket", b.second, b.first, metricsPath, issued.Signed)
	b.expect("for another holder", b.third, b.first, path, issued.Signed)
	b.expect("for another holder, host", b.second, b.third, path, issued.Signed)
	b.expect("purpose", b.second, b.first, logsPath+"?uid="+somePath, issued.Signed)
	b.expect("object", b.second, b.first, path+"x", issued.Signed)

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
		"x", "{}", string(altered), sign(b.second.tls, "test", 1), sign(newAuthority(t).nodeCert("n1"), "test", 1),
		sign(b.leader.tls, "other", 1), sign(b.leader.tls, "test", 2),
	} {
		b.expect("not signed by a server", b.second, b.first, path, forged)
	}
	b.advance(time.Minute, false)
	b.expect("200 OK", b.second, b.first, path, issued.Signed)
	b.advance(1, false)
	b.expect("has expired", b.second, b.first, path, issued.Signed)
}

func TestServerNeedsATicketWhileTheHostHasALease(t *testing.T) {
	b := newTicketBench(t, false)
	for _, path := range []string{
		logsPath, diskPath, blixardv1connect.GuestServiceExecVMProcedure, blixardv1connect.GuestServiceCopyToVMProcedure,
		blixardv1connect.GuestServiceCopyFromVMProcedure, blixardv1connect.GuestServiceWriteVMConsoleProcedure,
	} {
		b.expect("requires a ticket", b.follower, b.first, path, "")
	}
	b.first.logs.appendText("hello")
	for _, down := range []bool{false, true} {
		b.advance(0, down)
		got := ""
		err := vms{b.follower.server}.streamLogs(t.Context(), &blixardv1.StreamVMLogsRequest{Name: "web"}, func(data []byte, _ string) error {
			got += string(data)
			return nil
		})
		if err != nil || got != "hello" {
			t.Errorf("without a quorum: %t: %q, %v", down, got, err)
		}
		b.expect("has no ticket", b.second, b.first, logsPath, "")
	}
}

func TestHostDownloadsOnlyTheImagesOfItsVMs(t *testing.T) {
	b := newTicketBench(t, false)
	for _, n := range []*node{b.first, b.second} {
		for _, a := range []*logv1.Artifact{b.kernel, b.unused} {
			r, err := n.server.Fetcher().Fetch(t.Context(), &logv1.ArtifactSource{Artifact: a, Addresses: []string{b.leader.address}})
			if err == nil {
				r.Close()
			}
			if needed := n == b.first && a == b.kernel; needed && err != nil || !needed && !isDenial(err) {
				t.Errorf("%s, needed: %t: %v", n.name, needed, err)
			}
		}
	}
	req := &logv1.DownloadRequest{Digest: b.unused.Digest}
	ctx, call := connect.NewClientContext(t.Context())
	call.RequestHeader().Set(imageHeader, b.kernel.Digest)
	stream, err := client.Service(dialNodes(t, b.first.tls, b.leader), logv1connect.NewArtifactServiceClient).Download(ctx, req)
	if err != nil || stream.Receive() {
		t.Errorf("a header with another digest: %v", err)
	}
	err = b.follower.server.sendPackedFlake(t.Context(), b.state.Node(b.third.id), b.unused)
	if _, has := b.third.blobs.Has(b.unused.Digest); err != nil || !has {
		t.Errorf("the host that evaluates a flake does not get it: %v", err)
	}
}

func TestOpenCopyEndsWithItsRight(t *testing.T) {
	t.Parallel()
	for why, end := range map[string]func(*ticketBench){
		"has expired": func(b *ticketBench) { b.advance(2*time.Minute, true) },
		"not a member": func(b *ticketBench) {
			b.advance(2*time.Minute, false) // the host renews the ticket
			time.Sleep(recheckEvery * 3 / 2)
			b.evict(b.second)
		},
	} {
		t.Run(why, func(t *testing.T) {
			b := newTicketBench(t, true)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			r, err := b.second.server.Fetcher().Closure(ctx, b.first.address, somePath)
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			end(b)
			if got, err := io.ReadAll(r); string(got) != "secret" || err == nil || !strings.Contains(err.Error(), why) {
				t.Errorf("%q, %v", got, err)
			}
		})
	}
}

func TestMoveBetweenHostsEndsWithItsRight(t *testing.T) {
	b := newTicketBench(t, false)
	vm := b.must(&logv1.Command{Op: &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: "web"}}})
	open := func(from *node) (peer.Stream, error) {
		p := peer.NewPeers(peer.PeersConfig{TLS: from.tls, Deliver: func(core.Input) {}})
		t.Cleanup(func() { p.Close() })
		p.Identify(from.Status().Identity)
		return p.Passage(t.Context(), peer.Passage{Node: b.second.id, Address: b.second.address, UID: vm.Uid, Migration: vm.Migration.Id}, from.server.WithTicket)
	}
	if _, err := open(b.third); !isDenial(err) {
		t.Errorf("another host: %v", err)
	}
	s, err := open(b.first)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if got := <-b.arrivals.got; got.Node != b.first.id {
		t.Errorf("%+v", got)
	}
	b.evict(b.first)
	select {
	case <-b.arrivals.ended:
	case <-time.After(time.Minute):
		t.Error("the transfer continues")
	}
}
