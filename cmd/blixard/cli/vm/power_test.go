package vm

import (
	"context"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
)

// hostlessCluster has one VM, and loses its last host just before a restart.
type hostlessCluster struct {
	blixardv1connect.VMServiceClient
	blixardv1connect.AccessServiceClient
	status     *blixardv1.VMStatus
	hasStopped bool
}

func (c *hostlessCluster) vm() *blixardv1.VM {
	boot := &blixardv1.BootImage{Program: &blixardv1.Program{}}
	return &blixardv1.VM{Name: "web", Status: c.status, EffectiveSpec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: boot}}}
}

func (c *hostlessCluster) GetVM(context.Context, *blixardv1.GetVMRequest) (*blixardv1.VM, error) {
	return c.vm(), nil
}

func (c *hostlessCluster) RestartVM(context.Context, *blixardv1.RestartVMRequest) (*blixardv1.VM, error) {
	c.status = &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_PENDING}
	return c.vm(), nil
}

func (c *hostlessCluster) StopVM(context.Context, *blixardv1.StopVMRequest) (*blixardv1.VM, error) {
	c.hasStopped = true
	return c.vm(), nil
}

func (*hostlessCluster) WaitVM(context.Context, *blixardv1.WaitVMRequest) (*blixardv1.VM, error) {
	return nil, apierr.Wire(apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", "no host can run it", ""))
}

func (*hostlessCluster) ExplainVM(context.Context, *blixardv1.ExplainVMRequest) (*blixardv1.ExplainVMResponse, error) {
	return &blixardv1.ExplainVMResponse{}, nil
}

func (*hostlessCluster) CheckAccess(context.Context, *blixardv1.CheckAccessRequest) (*blixardv1.CheckAccessResponse, error) {
	return &blixardv1.CheckAccessResponse{Allowed: true}, nil
}

func TestRestartWithoutHostStopsOnlyVMThatHadEnded(t *testing.T) {
	for _, c := range []struct {
		name     string
		before   *blixardv1.VMStatus
		wantStop bool
	}{
		{"running", &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_RUNNING, Node: "n1"}, false},
		{"unreachable", &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_UNREACHABLE, Node: "n1"}, false},
		{"waiting for a host", &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_PENDING}, false},
		{"ended", &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_STOPPED, Finished: true}, true},
	} {
		cluster := &hostlessCluster{status: c.before}
		cli := &cmdclient.Client{
			Client:   &client.Client{API: client.API{VM: cluster, Access: cluster}},
			Terminal: &output.Terminal{},
			Flags:    &cmdclient.Flags{Wait: true},
		}
		command := &RestartCmd{Names: []string{"web"}}

		_, err := command.restart(cli, cmdclient.StartOrder{Names: command.Names}, "request", cluster.vm())
		if cluster.hasStopped != c.wantStop {
			t.Errorf("%s: the VM was stopped: %t, want %t (%v)", c.name, cluster.hasStopped, c.wantStop, err)
		}
	}
}
