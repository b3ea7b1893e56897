package deployer

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/frontend"
	"github.com/blixard/blixard/vmm/bootspec"
)

func noName(uint64) string { return "" }

func asError(e *logv1.Error) error {
	if e == nil {
		return nil
	}
	return errors.New(e.Reason + " " + e.Message)
}

// adminAt returns a leader with a frozen state, and an empty call with the rights of an admin.
func adminAt(view *cluster.State) (*frontend.Moment, *frontend.Call) {
	self := core.Identity{ClusterID: world.ClusterID, Server: true}
	for server := range view.Servers {
		if view.Member(server.Key) != nil {
			self.Key = server.Key
			break
		}
	}

	status := core.Status{Identity: self, Leading: true, Quorum: true, Applied: view.Revision()}
	return &frontend.Moment{Self: status, Local: view, Current: view}, &frontend.Call{Credential: &logv1.Credential{Key: self.Key}}
}

// contextFor returns the context with which frontend.API answers from a state.
func (d *Deploy) contextFor(view *cluster.State) context.Context {
	return d.user.w.TrialAPI().Context(adminAt(view))
}

// Plan returns the plan of a deploy that has begun, for a state. Unlike the command, a simulated user also executes
// a plan with changes that the cluster would refuse, except for a refused pod: see refusedPod.
func (d *Deploy) Plan(view *cluster.State) (*rollout.Plan, error) {
	return deploy.Plan(d.contextFor(view), frontend.API, d.project(), d.Options)
}

func (d *Deploy) getVM(view *cluster.State, name string) rollout.Result {
	vm, err := frontend.API.VM.GetVM(d.contextFor(view), &blixardv1.GetVMRequest{Name: name})
	return rollout.Result{VM: vm, Err: err}
}

// openWait is a wait that has timed out. Its repetitions need no calls while the VM stays the same.
type openWait struct {
	request *blixardv1.WaitVMRequest
	vm      *logv1.VM
	result  rollout.Result
}

// waitVM calls WaitVM with a timeout of 0.
func (d *Deploy) waitVM(view *cluster.State, req *blixardv1.WaitVMRequest) rollout.Result {
	req = proto.CloneOf(req)
	req.Timeout = durationpb.New(0)
	name, _ := bootspec.SplitName(req.Name)
	shown := view.VMDetails(name).VM
	last := d.waits[req.Name]
	dependsOnOtherRecords := req.Condition == blixardv1.VMCondition_VM_CONDITION_COPIED || req.Condition == blixardv1.VMCondition_VM_CONDITION_PREBUILT
	if shown != nil && shown == last.vm && !dependsOnOtherRecords && proto.Equal(last.request, req) {
		return last.result
	}

	vm, err := frontend.API.VM.WaitVM(d.contextFor(view), req)
	if err != nil {
		vm = d.getVM(view, req.Name).VM
	}

	if connect.CodeOf(err) != connect.CodeDeadlineExceeded {
		return rollout.Result{VM: vm, Err: err}
	}

	result := rollout.Result{VM: vm, TimedOut: true}
	d.waits[req.Name] = openWait{request: req, vm: shown, result: result}
	return result
}

// operationOf returns the command that the handler of a request submits in a state, or the handler's refusal.
func (d *Deploy) operationOf(view *cluster.State, req proto.Message) (*client.Operation, error) {
	node, call := adminAt(view)
	call.Request = req
	d.user.w.TrialAPI().Serve(node, call)
	if len(call.Commands) == 0 {
		return nil, fmt.Errorf("no command was submitted: %w", call.Err)
	}

	cmd := call.Commands[0]
	return &client.Operation{Verb: client.Explore, Name: client.OpName(cmd), Command: cmd}, nil
}
