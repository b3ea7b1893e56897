package rpc

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
)

func TestVMLifecycle(t *testing.T) {
	n := &node{}
	w := startCluster(t, noTLS, n)
	w.bootHost(n.id)
	c, ctx := dialNodes(t, nil, n), t.Context()
	create := &blixardv1.CreateVMRequest{Name: "web-1", Spec: publicSpec(), RequestId: strings.ToUpper(client.NewRequestID(w.index))}
	first, call := connect.NewClientContext(ctx)
	got, err := c.API.VM.CreateVM(first, create)
	if err != nil {
		t.Fatal(err)
	}
	if id := call.ResponseHeader().Get(apierr.RequestIDHeader); id != strings.ToLower(create.RequestId) {
		t.Errorf("request id %q comes back as %q", create.RequestId, id)
	}
	again, err := c.API.VM.CreateVM(ctx, create)
	if err != nil || again.Uid != got.Uid {
		t.Fatalf("the same request twice: %v, %v", again, err)
	}
	create.Spec.Vcpus = 2
	if _, err = c.API.VM.CreateVM(ctx, create); connect.CodeOf(err) != connect.CodeAborted {
		t.Fatalf("a request id with another payload: %v", err)
	}
	_, err = c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web-1", Spec: publicSpec()})
	if d, id := apierr.Refused(err); connect.CodeOf(err) != connect.CodeAlreadyExists || d.GetCode() != logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS || id == "" {
		t.Fatalf("a name twice: %v, %v, %q", err, d, id)
	}
	get, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web-1"})
	if err != nil || get.Status.Node != "n1" {
		t.Fatalf("get: %v, %v", get, err)
	}
	stop, err := c.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: "web-1"})
	if err != nil || stop.DesiredState != blixardv1.DesiredState_DESIRED_STATE_STOPPED {
		t.Fatalf("stop: %v, %v", stop, err)
	}
	start, err := c.API.VM.StartVM(ctx, &blixardv1.StartVMRequest{Name: "web-1"})
	if err != nil || start.DesiredState != blixardv1.DesiredState_DESIRED_STATE_RUNNING {
		t.Fatalf("start: %v, %v", start, err)
	}
	restart, err := c.API.VM.RestartVM(ctx, &blixardv1.RestartVMRequest{Name: "web-1"})
	if err != nil || w.state.VM("web-1").RunGeneration != 3 {
		t.Fatalf("restart: %v, %v", restart, err)
	}
	explain, err := c.API.VM.ExplainVM(ctx, &blixardv1.ExplainVMRequest{Name: "web-1"})
	if err != nil || len(explain.Verdicts) != 1 {
		t.Fatalf("explain: %v, %v", explain, err)
	}
	del, err := c.API.VM.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: "web-1"})
	if err != nil || del.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED {
		t.Fatalf("delete: %v, %v", del, err)
	}
	for _, cmd := range w.cmds {
		if cmd.RequestId != "" && (cmd.Principal != "node/n1" || len(cmd.PayloadHash) != 32) {
			t.Errorf("the edge left out something: %v", cmd)
		}
	}
}

func TestNodesAndMembers(t *testing.T) {
	a, b := &node{}, &node{hostOnly: true}
	startCluster(t, noTLS, a, b)
	c, ctx := dialNodes(t, nil, a), t.Context()
	list, err := c.API.Node.ListNodes(ctx, &blixardv1.ListNodesRequest{})
	if err != nil || len(list.Nodes) != 2 {
		t.Fatalf("list: %v, %v", list, err)
	}
	cordon, err := c.API.Node.CordonNode(ctx, &blixardv1.CordonNodeRequest{Name: "n2"})
	if err != nil || !cordon.Spec.Cordoned {
		t.Fatalf("cordon: %v, %v", cordon, err)
	}
	uncordon, err := c.API.Node.UncordonNode(ctx, &blixardv1.UncordonNodeRequest{Name: "n2"})
	if err != nil || uncordon.Spec.Cordoned {
		t.Fatalf("uncordon: %v, %v", uncordon, err)
	}
	if _, err := c.API.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: "nope"}); connect.CodeOf(err) != connect.CodeNotFound {
		t.Errorf("a node that is not there: %v", err)
	}
	for _, address := range []string{"", "x", "x:0", ":7420", "x:99999", "x:y"} {
		if _, err := memberClient(c).AddMember(ctx, &logv1.AddMemberRequest{Name: "n4", Address: address, Host: true}); connect.CodeOf(err) != connect.CodeInvalidArgument {
			t.Errorf("address %q: %v", address, err)
		}
	}
	if _, err := c.API.Cluster.RemoveNode(ctx, &blixardv1.RemoveNodeRequest{Name: "n2"}); err != nil {
		t.Error(err)
	}
	st, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if err != nil || st.Status.StateHash == "" || st.Status.Message == "" || st.Revision == 0 {
		t.Errorf("status: %v, %v", st, err)
	}
	if _, err := c.API.Cluster.CreateCluster(ctx, &blixardv1.CreateClusterRequest{}); connect.CodeOf(err) != connect.CodeFailedPrecondition {
		t.Errorf("init of a member: %v", err)
	}
}

func TestNodeWithoutClusterAdvisesInit(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n)
	n.outside = true
	c, ctx := dialNodes(t, nil, n), t.Context()
	_, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "a"})
	if d, _ := apierr.Refused(err); connect.CodeOf(err) != connect.CodeFailedPrecondition || !strings.Contains(d.GetAdvice(), "cluster init") {
		t.Errorf("get: %v", err)
	}
	st, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if err != nil || st.Id != "" || !strings.Contains(st.Status.Message, "cluster init") {
		t.Errorf("status: %v, %v", st, err)
	}
	if _, err := c.API.Cluster.CreateCluster(ctx, &blixardv1.CreateClusterRequest{Settings: &blixardv1.Settings{Lease: durationpb.New(time.Millisecond)}}); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("init with nonsense: %v", err)
	}
	if _, err := c.API.Cluster.JoinCluster(ctx, &blixardv1.JoinClusterRequest{Token: "nonsense"}); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("join nowhere: %v", err)
	}
	if _, err := c.API.Cluster.CreateCluster(ctx, &blixardv1.CreateClusterRequest{}); err != nil {
		t.Errorf("init: %v", err)
	}
}

func TestListPages(t *testing.T) {
	n := &node{}
	w := startCluster(t, noTLS, n)
	c, ctx := dialNodes(t, nil, n), t.Context()
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		spec := processSpec()
		spec.Labels = map[string]string{"odd": map[bool]string{true: "yes", false: "no"}[name == "a" || name == "c" || name == "e"]}
		w.applyCommand(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}}})
	}
	pages := func(labels map[string]string) (names string) {
		req := &blixardv1.ListVMsRequest{PageSize: 2, Labels: labels}
		for {
			got, err := c.API.VM.ListVMs(ctx, req)
			if err != nil {
				t.Fatal(err)
			}
			for _, vm := range got.Vms {
				names += vm.Name
			}
			if req.PageToken = got.NextPageToken; req.PageToken == "" {
				return names
			}
			names += " "
		}
	}
	if got := pages(nil); got != "ab cd e" {
		t.Errorf("pages %q", got)
	}
	if got := pages(map[string]string{"odd": "no"}); got != "bd" {
		t.Errorf("pages %q", got)
	}
	for _, req := range []*blixardv1.ListVMsRequest{{PageToken: "!"}, {PageToken: "aaaa"}, {PageSize: 1001}, {Labels: map[string]string{"": ""}}} {
		if _, err := c.API.VM.ListVMs(ctx, req); connect.CodeOf(err) != connect.CodeInvalidArgument {
			t.Errorf("%v: %v", req, err)
		}
	}
}

func httpPost(t *testing.T, url, contentType, body string) (int, string) {
	t.Helper()
	resp, err := http.Post(url, contentType, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(b)
}

func TestPlainHTTPRequestsGetMatchingStatus(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n)
	base := "http://" + n.address
	for _, c := range []struct {
		path, body string
		status     int
		has        string
	}{
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"a","spec":{"process":{"argv":["/bin/true"]}}}`, 200, `"uid"`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"name":"a"}`, 200, `"name":"a"`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"name":"b"}`, 404, `"not_found"`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"nome":"b"}`, 400, `nome`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"name":"../etc"}`, 400, `lower-case`},
		{blixardv1connect.VMServiceGetVMProcedure, `{"name":`, 400, ``},
		{blixardv1connect.VMServiceGetVMProcedure, ``, 400, `empty`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","spec":{"vcpu":1}}`, 400, `vcpu`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","spec":{"vcpus":-1}}`, 400, `-1`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","spec":{"vcpus":1e99}}`, 400, ``},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","spec":{"vcpus":300,"process":{"argv":["/x"]}}}`, 400, `spec.vcpus`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","requestId":"no","spec":{"process":{"argv":["/x"]}}}`, 400, `REVISION-RANDOM`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"c","requestId":"99-0123456789abcdef0123456789abcdef","spec":{"process":{"argv":["/x"]}}}`, 400, `not reached`},
		{blixardv1connect.VMServiceCreateVMProcedure, `{"name":"` + strings.Repeat("x", maxRequest) + `"}`, 413, `thelimitis4194304`},
	} {
		for _, ct := range []string{"application/json", "application/json; charset=utf-8"} {
			status, body := httpPost(t, base+c.path, ct, c.body)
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
	n := &node{}
	startCluster(t, noTLS, n)
	c := dialNodes(t, nil, n)
	spec := publicSpec()
	spec.GetProcess().ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1))
	_, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "a", Spec: spec})
	if d, _ := apierr.Refused(err); d.GetField() != "spec.process" {
		t.Errorf("an unknown field: %v", err)
	}
}

func h2cClient() *http.Client {
	p := new(http.Protocols)
	p.SetUnencryptedHTTP2(true)
	return &http.Client{Transport: &http.Transport{Protocols: p}}
}

func TestServersAndHostsServeGRPC(t *testing.T) {
	a, host := &node{}, &node{hostOnly: true}
	startCluster(t, noTLS, a, host)
	for _, n := range []*node{a, host} {
		c := blixardv1connect.NewVMServiceClient(h2cClient(), "http://"+n.address, connect.WithGRPC())
		if _, err := c.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: n.name, Spec: publicSpec()}); err != nil {
			t.Errorf("%s: %v", n.name, err)
		}
		_, err := c.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "nope"})
		if d, _ := apierr.Refused(err); connect.CodeOf(err) != connect.CodeNotFound || d == nil {
			t.Errorf("%s: %v", n.name, err)
		}
	}
	status, body := httpPost(t, "http://"+a.address+"/grpc.health.v1.Health/Check", "application/json", `{}`)
	if status != 200 || !strings.Contains(body, "SERVING") {
		t.Errorf("health: %d %s", status, body)
	}
}

// A host that is not a server forwards requests, and skips a server that is down. The host answers
// GetCluster itself.
func TestHostForwards(t *testing.T) {
	a, b, host := &node{}, &node{}, &node{hostOnly: true}
	startCluster(t, noTLS, a, b, host)
	c, ctx := dialNodes(t, nil, host), t.Context()
	down, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	a.server.Shutdown(down)
	if _, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "a", Spec: publicSpec()}); err != nil {
		t.Fatal(err)
	}
	st, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if err != nil || st.Status.Node != "n3" {
		t.Errorf("status: %v, %v", st, err)
	}
	data := bytes.Repeat([]byte("x"), 3<<20)
	// With one of two servers down, the upload can't get its second copy, so don't wait for it.
	brief, stop := context.WithCancel(ctx)
	defer stop()
	go uploadImage(brief, c, data, digestOf(data), len(data), "")
	for begun := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		if _, ok := b.blobs.Has(digestOf(data)); ok {
			break
		}
		if time.Since(begun) > time.Minute {
			t.Fatal("the upload through the host did not reach a server")
		}
	}
	stop()
	b.server.Shutdown(down)
	_, err = c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "a"})
	if d, _ := apierr.Refused(err); connect.CodeOf(err) != connect.CodeUnavailable || d.GetAdvice() == "" {
		t.Errorf("no server left: %v", err)
	}
}

func TestClientRetriesUnderOneID(t *testing.T) {
	a, b := &node{}, &node{}
	w := startCluster(t, noTLS, a, b)
	c := dialNodes(t, nil, a, b)
	w.mu.Lock()
	w.down = true
	w.mu.Unlock()
	time.AfterFunc(300*time.Millisecond, func() {
		w.mu.Lock()
		w.down = false
		w.mu.Unlock()
	})
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "a", Spec: publicSpec()}); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	a.server.Shutdown(ctx)
	for range 3 {
		if _, err := c.API.VM.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: "a"}); err != nil {
			t.Fatal(err)
		}
	}
	b.server.Shutdown(ctx)
	long, cancel := context.WithTimeout(t.Context(), 24*time.Hour) // which the client must not use up
	defer cancel()
	if _, err := c.API.VM.GetVM(long, &blixardv1.GetVMRequest{Name: "a"}); connect.CodeOf(err) != connect.CodeUnavailable {
		t.Errorf("nobody there: %v", err)
	}
}

// A client that leaves in mid-call ends its own call only.
func TestCancelEndsOnlyItsCall(t *testing.T) {
	n := &node{}
	w := startCluster(t, noTLS, n)
	w.bootHost(n.id)
	c := dialNodes(t, nil, n)
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "a", Spec: publicSpec()}); err != nil {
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

// Config.CheckVM runs before anything is proposed.
func TestCheckVMRunsBeforeProposal(t *testing.T) {
	n := &node{}
	n.checkVM = func(_ context.Context, spec *logv1.VMSpec) error {
		if spec.GetProcess().GetArgv()[0] == "/bad" {
			return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "spec.process", "line 3: syntax error", "correct it")
		}
		return nil
	}
	w := startCluster(t, noTLS, n)
	w.bootHost(n.id)
	c := dialNodes(t, nil, n)
	bad := publicSpec()
	bad.GetProcess().Argv[0] = "/bad"
	refused := func(err error) {
		t.Helper()
		if d, _ := apierr.Refused(err); connect.CodeOf(err) != connect.CodeInvalidArgument || d.GetField() != "spec.process" || d.GetMessage() != "line 3: syntax error" {
			t.Error(err)
		}
	}
	createVM(w, "old")
	before := len(w.cmds)
	_, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: bad})
	refused(err)
	_, err = c.API.VM.UpdateVM(t.Context(), &blixardv1.UpdateVMRequest{Name: "old", Spec: bad, ValidateOnly: true})
	refused(err)
	if len(w.cmds) != before {
		t.Errorf("%d commands", len(w.cmds)-before)
	}
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: publicSpec()}); err != nil {
		t.Error(err)
	}
}

func TestServersAndHostsServeGRPCWeb(t *testing.T) {
	server, host := &node{}, &node{hostOnly: true}
	createVM(startCluster(t, noTLS, server, host), "web")
	for _, n := range []*node{server, host} {
		c := blixardv1connect.NewVMServiceClient(http.DefaultClient, "http://"+n.address, connect.WithGRPCWeb())
		for name, want := range map[string]string{"web": "", "none": "NotFound"} {
			_, err := c.GetVM(t.Context(), &blixardv1.GetVMRequest{Name: name})
			if detail, _ := apierr.Refused(err); detail.GetReason() != want || (err == nil) != (want == "") {
				t.Errorf("%s at %s: %v", name, n.name, err)
			}
		}
	}
}
