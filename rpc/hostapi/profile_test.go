package hostapi_test

import (
	"errors"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestProfileReturnsErrorOfSend(t *testing.T) {
	server := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, rpctest.NoTLS, server, host)
	view, err := server.Read(t.Context(), true)
	if err != nil {
		t.Fatal(err)
	}

	errGone := errors.New("the caller has gone")
	request := &blixardv1.ProfileNodeRequest{Name: host.Name, Kind: "goroutine"}
	err = server.Server.Hosts.Profile(t.Context(), view.NodeByName(host.Name), request, func([]byte) error { return errGone })
	if !errors.Is(err, errGone) {
		t.Errorf("the error is %v, want %v", err, errGone)
	}
}
