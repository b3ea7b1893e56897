package api_test

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestLockHasAnOwnerUntilItsSessionEnds(t *testing.T) {
	node := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, node)
	sessions := rpctest.Dial(t, nil, node).API.Session
	wantHeld := func(name string, want bool) {
		t.Helper()
		lock, err := sessions.GetLock(t.Context(), &blixardv1.GetLockRequest{Name: name})
		if err != nil || (lock.Owner != "") != want {
			t.Errorf("%s: %v, %v", name, lock, err)
		}
	}

	session, err := sessions.CreateSession(t.Context(), &blixardv1.CreateSessionRequest{Lock: "project/shop"})
	if err != nil {
		t.Fatal(err)
	}
	wantHeld("project/shop", true)
	wantHeld("project/blog", false)

	if _, err := sessions.DeleteSession(t.Context(), &blixardv1.DeleteSessionRequest{Id: session.Id}); err != nil {
		t.Fatal(err)
	}
	wantHeld("project/shop", false)
}
