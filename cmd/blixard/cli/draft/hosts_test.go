package draft

import (
	"context"
	"errors"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// olderServer refuses each evaluation, as 0.1.0 does with one that has host queries.
type olderServer struct {
	blixardv1connect.VMServiceClient
	blixardv1connect.FlakeServiceClient
}

func (olderServer) ListVMs(context.Context, *blixardv1.ListVMsRequest) (*blixardv1.ListVMsResponse, error) {
	return &blixardv1.ListVMsResponse{}, nil
}

func (olderServer) EvaluateFlake(context.Context, *blixardv1.EvaluateFlakeRequest) (*connect.ServerStreamForClient[blixardv1.EvaluateFlakeResponse], error) {
	return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("the message has a field that this server does not support"))
}

func TestPlanContinuesIfAnOlderNodeRefusesToReadHosts(t *testing.T) {
	var printed strings.Builder
	connected := &cmdclient.Client{Client: &client.Client{API: client.API{VM: olderServer{}, Flake: olderServer{}}}, Flags: &cmdclient.Flags{}}
	cli, end := connected.ForWeb(t.Context(), &printed)
	defer end()

	services := []*rollout.Service{{Name: "app", Spec: &blixardv1.VMSpec{}}}
	if err := NewFlake("github:example/infra", FlakeOptions{}).ReadHosts(cli, services, nil); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(printed.String(), "hosts are unknown") {
		t.Errorf("the warning is %q", &printed)
	}
}
