package api_test

import (
	"testing"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestDeletedSessionCannotBeRenewed(t *testing.T) {
	n := &rpctest.Node{Name: "n1"}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	api := client.Dial([]string{n.Address}, nil).API
	ctx := t.Context()
	s, err := api.Session.CreateSession(ctx, &blixardv1.CreateSessionRequest{})
	if err != nil || s.Id == 0 {
		t.Fatal(s, err)
	}
	if _, err := api.Session.RenewSession(ctx, &blixardv1.RenewSessionRequest{Id: s.Id}); err != nil {
		t.Error(err)
	}
	if _, err := api.Session.DeleteSession(ctx, &blixardv1.DeleteSessionRequest{Id: s.Id}); err != nil {
		t.Error(err)
	}
	_, err = api.Session.RenewSession(ctx, &blixardv1.RenewSessionRequest{Id: s.Id})
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")
}
