package rpc_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/rpctest"
	"github.com/blixard/blixard/rpc/socket"
)

func TestPlainHTTPRequestsGetMatchingStatus(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	base := "http://" + n.Address
	for _, c := range []struct {
		path, body string
		status     int
		has        string
	}{
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"a","spec":{"process":{"argv":["/bin/true"]}}}`, 200, `"uid"`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"name":"a"}`, 200, `"name":"a"`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"name":"b"}`, 404, `"not_found"`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"nome":"b"}`, 400, `nome`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"name":"../etc"}`, 400, `not a valid name`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"name":`, 400, ``},
		{blixardv1connect.VMServiceGetVMProcedure, ``, 400, `empty`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","spec":{"vcpu":1}}`, 400, `vcpu`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","spec":{"vcpus":-1}}`, 400, `-1`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","spec":{"vcpus":1e99}}`, 400, ``},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","spec":{"vcpus":300,"process":{"argv":["/x"]}}}`, 400, `spec.vcpus`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","requestId":"no","spec":{"process":{"argv":["/x"]}}}`, 400, `REVISION-RANDOM`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","requestId":"99-0123456789abcdef0123456789abcdef","spec":{"process":{"argv":["/x"]}}}`, 400, `not reached`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"` + strings.Repeat("x", 4<<20) + `"}`, 413, `thelimitis4194304`},
	} {
		for _, ct := range []string{"application/json", "application/json; charset=utf-8"} {
			status, body := rpctest.Post(t, base+c.path, ct, c.body)
			if strings.HasSuffix(c.path, "CreateVM") && strings.Contains(body, "exists") {
				continue // the second content type
			}
			if status != c.status || !strings.Contains(strings.ReplaceAll(body, " ", ""), strings.ReplaceAll(c.has, " ", "")) {
				t.Errorf("%s %.100s: %d %.300s", c.path, c.body, status, body)
			}
		}
	}
	// NO_SIDE_EFFECTS: also by GET.
	resp, err := http.Get(base + blixardv1connect.VMServiceGetVMProcedure + `?connect=v1&encoding=json&message=%7B%22name%22%3A%22a%22%7D`)
	if err != nil || resp.StatusCode != 200 {
		t.Errorf("GET: %v, %v", resp, err)
	}
	resp.Body.Close()
}

func TestUnknownBinaryFieldIsRejected(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	spec := rpctest.PublicSpec()
	spec.GetProcess().ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1))
	_, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "a", Spec: spec})
	if d, _ := apierr.Refused(err); d.GetField() != "spec.process" {
		t.Errorf("an unknown field: %v", err)
	}
}

func TestServersAndHostsServeGRPC(t *testing.T) {
	a := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, rpctest.NoTLS, a, host)
	for _, n := range []*rpctest.Node{a, host} {
		c := blixardv1connect.NewVMServiceClient(rpctest.H2CClient(), "http://"+n.Address, connect.WithGRPC())
		if _, err := c.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: n.Name, Spec: rpctest.PublicSpec()}); err != nil {
			t.Errorf("%s: %v", n.Name, err)
		}
		_, err := c.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "nope"})
		if d, _ := apierr.Refused(err); connect.CodeOf(err) != connect.CodeNotFound || d == nil {
			t.Errorf("%s: %v", n.Name, err)
		}
	}
	status, body := rpctest.Post(t, "http://"+a.Address+"/grpc.health.v1.Health/Check", "application/json", `{}`)
	if status != 200 || !strings.Contains(body, "SERVING") {
		t.Errorf("health: %d %s", status, body)
	}
}

// A client that leaves in mid-call ends its own call only.
func TestCancelEndsOnlyItsCall(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	c := rpctest.Dial(t, nil, n)
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "a", Spec: rpctest.PublicSpec()}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	stream, err := c.API.VM.StreamVMLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: "a", Follow: true})
	if err != nil {
		t.Fatal(err)
	}
	cancel()
	for stream.Receive() {
	}
	if connect.CodeOf(stream.Err()) != connect.CodeCanceled {
		t.Errorf("a stream that was left: %v", stream.Err())
	}
	if _, err := c.API.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "a"}); err != nil {
		t.Error(err)
	}
}

func TestServersAndHostsServeGRPCWeb(t *testing.T) {
	server := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, rpctest.NoTLS, server, host).CreateVM("web")
	for _, n := range []*rpctest.Node{server, host} {
		c := blixardv1connect.NewVMServiceClient(http.DefaultClient, "http://"+n.Address, connect.WithGRPCWeb())
		for name, want := range map[string]string{"web": "", "none": "NotFound"} {
			_, err := c.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: name})
			if detail, _ := apierr.Refused(err); detail.GetReason() != want || (err == nil) != (want == "") {
				t.Errorf("%s at %s: %v", name, n.Name, err)
			}
		}
	}
}

// Only large responses are compressed. Also, 10,000 VMs can be listed page by page.
func TestSmallAnswersAreNotCompressed(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.Lock()
	for i := range 10_000 {
		spec := rpctest.ProcessSpec()
		spec.GetProcess().Env = map[string]string{"note": strings.Repeat("x", 60)}
		if resp := w.Apply(&logv1.Command{RequestId: fmt.Sprintf("0-%032d", i), Op: &logv1.Command_CreateVm{
			CreateVm: &logv1.CreateVMOp{Name: fmt.Sprintf("vm%05d", i), Spec: spec}}}); resp.GetError() != nil {
			t.Fatal(resp.Error)
		}
	}
	w.Unlock()
	ask := func(method, body string) (encoding, text string) {
		req, _ := http.NewRequest("POST", "http://"+n.Address+"/blixard.v1.VMService/"+method, strings.NewReader(body))
		req.Header.Set("Content-Type", "application/json")
		req.Header.Set("Accept-Encoding", "gzip") // set explicitly, so that net/http doesn't decompress
		r, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer r.Body.Close()
		b, _ := io.ReadAll(r.Body)
		if r.StatusCode != 200 {
			t.Fatalf("%s: %d %s", method, r.StatusCode, b)
		}
		return r.Header.Get("Content-Encoding"), string(b)
	}
	if how, text := ask("GetVM", `{"name": "vm00007"}`); how != "" || !strings.Contains(text, "vm00007") {
		t.Errorf("one VM, %d bytes, comes as %q", len(text), how)
	}
	if how, text := ask("ListVMs", `{"pageSize": 1000}`); how != "gzip" {
		t.Errorf("1,000 VMs, %d bytes, come as %q", len(text), how)
	}
	c := rpctest.Dial(t, nil, n)
	names := 0
	for token := ""; ; {
		r, err := c.API.VM.ListVMs(t.Context(), &blixardv1.ListVMsRequest{PageSize: 1000, PageToken: token})
		if err != nil {
			t.Fatal(err)
		}
		names += len(r.Vms)
		if token = r.NextPageToken; token == "" {
			break
		}
	}
	if names != 10_000 {
		t.Errorf("%d VMs are listed", names)
	}
}

func TestManyStreamsOnOneConnection(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	h := rpctest.H2CClient()
	h.Transport.(*http.Transport).HTTP2 = &http.HTTP2Config{StrictMaxConcurrentRequests: true} // as a gRPC channel
	watch := blixardv1connect.NewWatchServiceClient(h, "http://"+n.Address, connect.WithGRPC())
	for range 300 {
		stream, err := watch.Watch(t.Context(), rpctest.WatchAll())
		if err != nil || !stream.Receive() {
			t.Fatal(err, stream.Err())
		}
		defer stream.Close()
	}
	vm := blixardv1connect.NewVMServiceClient(h, "http://"+n.Address, connect.WithGRPC())
	if _, err := vm.ListVMs(t.Context(), &blixardv1.ListVMsRequest{}); err != nil {
		t.Fatal(err)
	}
}

func TestStreamRefusesUnknownField(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	req := proto.CloneOf(rpctest.WatchAll())
	req.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1))
	stream, err := c.API.Watch.Watch(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	for stream.Receive() && stream.Msg().Revision == 0 {
	}
	if d, _ := apierr.Refused(stream.Err()); d.GetCode() != logv1.ErrorCode_ERROR_CODE_INVALID {
		t.Errorf("a stream with an unknown field: %v", stream.Err())
	}
}

func TestStreamIsNotBufferedByProxies(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	stream, err := rpctest.Dial(t, nil, n).API.Watch.Watch(t.Context(), rpctest.WatchAll())
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	if !stream.Receive() || stream.ResponseHeader().Get("X-Accel-Buffering") != "no" {
		t.Errorf("headers %v (%v)", stream.ResponseHeader(), stream.Err())
	}
}

// Calls, streams and the change to another server work over a Unix socket as they do over TCP,
// and need no certificate.
func TestClientOfUnixSocket(t *testing.T) {
	ca := rpctest.NewAuthority(t)
	certificate := ca.NodeCert("n1")
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, func(string) *mtls.TLS { return certificate }, n)
	w.BootHost(n.ID)
	l, err := socket.Listen(socket.Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	go n.Server.Serve(l)
	c := client.Dial([]string{client.UnixScheme + filepath.Join(t.TempDir(), "nobody"), client.UnixScheme + l.Addr().String()}, nil)
	t.Cleanup(c.Close)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if _, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()}); err != nil {
		t.Fatal(err)
	}
	w.Lock()
	if p := w.Commands[len(w.Commands)-1].Principal; !strings.HasPrefix(p, "local/n1/") {
		t.Errorf("the change was made by %q", p)
	}
	w.Unlock()
	stop := errorString("seen")
	err = c.FollowResources(ctx, &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}}, func(m *blixardv1.WatchResponse) error {
		if len(m.Vms) == 1 && m.Vms[0].Name == "web" {
			return stop
		}
		return nil
	})
	if err != stop {
		t.Errorf("the watch ended with %v", err)
	}
	_, err = rpctest.MemberClient(c).RenewCertificate(ctx, &logv1.RenewCertificateRequest{})
	if err == nil || !strings.Contains(err.Error(), "only a node") {
		t.Errorf("a local program acts as a node: %v", err)
	}
}

func TestRefusedProcessLearnsTheReason(t *testing.T) {
	certificate := rpctest.NewAuthority(t).NodeCert("n1")
	n := &rpctest.Node{}
	rpctest.StartCluster(t, func(string) *mtls.TLS { return certificate }, n)
	const reason = "the process belongs to a VM"
	refuse := func(socket.Peer) error { return errorString(reason) }
	l, err := socket.Listen(socket.Config{Dir: t.TempDir(), Refuse: refuse, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	go n.Server.Serve(l)
	c := client.Dial([]string{client.UnixScheme + l.Addr().String()}, nil)
	t.Cleanup(c.Close)

	for name, call := range map[string]func(context.Context) error{
		"a read": func(ctx context.Context) error {
			_, err := c.API.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{})
			return err
		},
		"a change": func(ctx context.Context) error {
			_, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()})
			return err
		},
		"a stream": func(ctx context.Context) error {
			return c.FollowResources(ctx, &blixardv1.WatchRequest{}, func(*blixardv1.WatchResponse) error { return errorString("served") })
		},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		err := call(ctx)
		if connect.CodeOf(err) != connect.CodePermissionDenied || !strings.Contains(err.Error(), reason) || ctx.Err() != nil {
			t.Errorf("%s returns %v, and its context %v", name, err, ctx.Err())
		}
		cancel()
	}
}

type errorString string

func (e errorString) Error() string { return string(e) }
