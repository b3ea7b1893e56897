package client_test

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

const (
	idExpired = logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED
	noQuorum  = logv1.ErrorCode_ERROR_CODE_NO_QUORUM
)

func TestNewRequestID(t *testing.T) {
	a := client.NewRequestID(184)
	b := client.NewRequestID(184)
	if revision, ok := record.RequestRevision(a); a == b || revision != 184 || !ok {
		t.Errorf("%s and %s", a, b)
	}
}

// A client that has slept, or knew the cluster before a restore, sends an old id.
func TestClientRenewsExpiredRequestID(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	sleeper := rpctest.Dial(t, nil, n)
	user := rpctest.Dial(t, nil, n)
	other := rpctest.Dial(t, nil, n)
	ctx := t.Context()
	create := func(c *client.Client, name, id string) error {
		_, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: name, Spec: rpctest.PublicSpec(), RequestId: id})
		return err
	}
	old, err := user.NewRequestID(ctx)
	if err == nil {
		_, err = sleeper.NewRequestID(ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"a", "b"} {
		w.Lock()
		w.Passed += 3600 * 1e9
		w.Unlock()
		if err := create(other, name, ""); err != nil {
			t.Fatal(err)
		}
	}
	if detail, _ := apierr.Refused(create(user, "c", old)); detail.GetCode() != idExpired {
		t.Errorf("with an id that its user gave, the request got %v", detail)
	}
	if err := create(sleeper, "c", ""); err != nil {
		t.Errorf("with an id of the client, the request got %v", err)
	}
	if err := create(rpctest.Dial(t, nil, n), "d", ""); err != nil {
		t.Errorf("the request of a new client got %v", err)
	}
}

func TestClientRenewsOnlyUnexecutedRequests(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	c := rpctest.Dial(t, nil, n)
	ctx := t.Context()
	for _, x := range []struct {
		name     string
		refusals []logv1.ErrorCode
		want     logv1.ErrorCode
	}{
		{"first", []logv1.ErrorCode{idExpired}, 0},
		{"second", []logv1.ErrorCode{noQuorum, idExpired}, idExpired}, // the first attempt may have been executed
	} {
		w.Lock()
		w.Refusals = x.refusals
		w.Unlock()
		_, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: x.name, Spec: rpctest.PublicSpec()})
		if detail, _ := apierr.Refused(err); detail.GetCode() != x.want || (err == nil) != (x.want == 0) {
			t.Errorf("refused at the %s attempt: %v", x.name, err)
		}
	}
}

// The server makes the id where a client of another kind, such as curl, has none.
func TestServerMakesRequestID(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	w.Refusals = []logv1.ErrorCode{idExpired}
	status, body := rpctest.Post(t, "http://"+n.Address+"/blixard.v1.VMService/CreateVM", "application/json", `{"name":"a","spec":{"process":{"argv":["/bin/true"]}}}`)
	if status != 200 || !strings.Contains(body, `"uid"`) {
		t.Errorf("%d %s", status, body)
	}
}
