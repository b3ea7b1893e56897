package api_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// jobs returns equal requests, of which each execution creates another VM.
func jobs(n int) []*blixardv1.CreateVMRequest {
	return slices.Repeat([]*blixardv1.CreateVMRequest{{NamePrefix: "job-", Spec: rpctest.PublicSpec()}}, n)
}

func countVMs(w *rpctest.World) (n int) {
	w.Lock()
	defer w.Unlock()
	w.State.VMs("", func(*logv1.VM) bool { n++; return true })
	return n
}

func TestBatchAnswersAndLogsEachRequest(t *testing.T) {
	t.Parallel()
	log := &rpctest.LogBuffer{}
	n := &rpctest.Node{Log: slog.New(slog.NewJSONHandler(log, nil))}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	spec := rpctest.PublicSpec()
	own := client.NewRequestID(1)
	batch := &blixardv1.BatchCreateVMsRequest{Requests: []*blixardv1.CreateVMRequest{
		{Name: "a", Spec: spec}, {Name: "a", Spec: spec}, {Name: "no spec"}, {Name: "b", Spec: spec, RequestId: "7"},
		{Name: "c", Spec: spec, ValidateOnly: true}, {Name: "d", Spec: spec, RequestId: own},
	}}
	resp, err := vmClient(n).BatchCreateVMs(t.Context(), batch)
	if err != nil {
		t.Fatal(err)
	}
	lines := log.AwaitRequests(t, "BatchCreateVMs", len(batch.Requests)+1)
	for i, want := range []string{"ok", "already_exists", "invalid_argument", "invalid_argument", "ok", "ok"} {
		r := resp.Results[i]
		req := batch.Requests[i]
		got := "ok"
		if r.Error != nil {
			got = connect.Code(r.Code).String()
		} else if r.Vm.GetName() != req.Name {
			t.Errorf("request %d has returned %v", i, r.Vm)
		}
		if id, _ := lines[i]["request_id"].(string); got != want || lines[i]["code"] != want || lines[i]["name"] != req.Name || id != r.RequestId {
			t.Errorf("request %d: %v, logged as %v, want %s", i, r, lines[i], want)
		}
	}
	alone, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "a", Spec: spec, RequestId: resp.Results[0].RequestId})
	if err != nil || alone.Uid != resp.Results[0].Vm.Uid || resp.Results[5].RequestId != own || countVMs(w) != 2 {
		t.Errorf("%d VMs; the first request alone: %v, %v", countVMs(w), alone, err)
	}
	if _, err := c.API.VM.BatchCreateVMs(t.Context(), &blixardv1.BatchCreateVMsRequest{Requests: jobs(1001)}); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("1001 requests: %v", err)
	}
}

func TestRepeatedBatchCreatesEachVMOnce(t *testing.T) {
	t.Parallel()
	const (
		expired = logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED
		unknown = logv1.ErrorCode_ERROR_CODE_NO_QUORUM
	)
	for name, x := range map[string]struct {
		refusals []logv1.ErrorCode
		vms      int
		want     string
	}{
		"one outcome is unknown":          {[]logv1.ErrorCode{0, unknown, 0}, 3, ",,"},
		"all ids have expired":            {[]logv1.ErrorCode{expired, expired, expired}, 3, ",,"},
		"the id expires after one create": {[]logv1.ErrorCode{0, expired, expired}, 1, ",RequestIdExpired,RequestIdExpired"},
		"the id expires before a retry":   {[]logv1.ErrorCode{0, expired, unknown, expired, expired, expired}, 1, "RequestIdExpired,RequestIdExpired,RequestIdExpired"},
	} {
		n := &rpctest.Node{Log: slog.New(slog.DiscardHandler)}
		w := rpctest.StartCluster(t, rpctest.NoTLS, n)
		w.Refusals = x.refusals
		var reasons []string
		for _, r := range rpctest.Dial(t, nil, n).CreateVMs(t.Context(), jobs(3)) {
			reasons = append(reasons, client.ErrorDetail(r.Err).GetReason())
		}
		if got := strings.Join(reasons, ","); got != x.want || countVMs(w) != x.vms {
			t.Errorf("%s: %d VMs and the errors %q, want %d and %q", name, countVMs(w), got, x.vms, x.want)
		}
	}
}

func TestBatchChecksEachRequest(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{Log: slog.New(slog.DiscardHandler)}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n)
	operator := rpctest.Dial(t, rpctest.LoginAs(t, n, "otto", blixardv1.Role_ROLE_OPERATOR), n)
	editor := rpctest.Dial(t, rpctest.LoginAs(t, n, "ed", blixardv1.Role_ROLE_EDITOR), n)
	admin := rpctest.Dial(t, rpctest.LoginAs(t, n, "ann", blixardv1.Role_ROLE_ADMIN), n)
	for name, x := range map[string]struct {
		results []client.Created
		want    connect.Code
	}{
		"an operator":         {operator.CreateVMs(t.Context(), jobs(2)), connect.CodePermissionDenied},
		"an editor's process": {editor.CreateVMs(t.Context(), jobs(2)), connect.CodePermissionDenied},
		"an ended session":    {admin.CreateVMs(client.IfSession(t.Context(), 1), jobs(2)), connect.CodeFailedPrecondition},
	} {
		if err := x.results[1].Err; connect.CodeOf(err) != x.want || countVMs(w) != 0 {
			t.Errorf("%s: %d VMs, %v", name, countVMs(w), err)
		}
	}
	// Refused changes also use up the budget of 2000, which grows by 20 in a second.
	results := editor.CreateVMs(t.Context(), jobs(5000))
	if !slices.ContainsFunc(results, func(r client.Created) bool { return connect.CodeOf(r.Err) == connect.CodeResourceExhausted }) {
		t.Errorf("50 batches are within the budget: %v", results[4999].Err)
	}
	var named []*blixardv1.CreateVMRequest
	for i := range 201 {
		named = append(named, &blixardv1.CreateVMRequest{Name: fmt.Sprint("vm", i), Spec: rpctest.PublicSpec()})
	}
	for i, r := range admin.CreateVMs(t.Context(), named) {
		if r.VM.GetName() != named[i].Name {
			t.Fatalf("request %d: %v", i, r)
		}
	}
}
