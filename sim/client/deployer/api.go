package deployer

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/rehearse"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/vmm/bootspec"
)

var errGone = errors.New("the VM does not exist")

func noName(uint64) string { return "" }

func asError(e *logv1.Error) error {
	if e == nil {
		return nil
	}
	return errors.New(e.Reason + " " + e.Message)
}

// Plan returns the plan of the deploy for a state.
func (d *Deploy) Plan(view *cluster.State) (*rollout.Plan, error) {
	project := d.project()
	return rollout.NewPlan(project, readCluster(view, project), d.Options)
}

// Rehearse adds the moves and the forecasts to a plan. Unlike the command, a simulated user also executes a plan with
// changes that the cluster would refuse, except for a refused pod: see refusedPod.
func Rehearse(plan *rollout.Plan, view *cluster.State) {
	_ = plan.Rehearse(func(req *blixardv1.PlanVMsRequest) (*blixardv1.PlanVMsResponse, error) {
		rehearsal := rehearse.New(view.Freeze())
		resp := &blixardv1.PlanVMsResponse{}
		for _, change := range req.Changes {
			fields := change.ProtoReflect()
			request := fields.Get(fields.WhichOneof(fields.Descriptor().Oneofs().ByName("request"))).Message().Interface()
			result := rehearsal.Try(operationOf(request).Command)

			outcome := &blixardv1.VMOutcome{Node: result.Node, NoHostReason: result.NoHost}
			if result.Refusal != nil {
				outcome.Refusal = &blixardv1.Error{MessageKey: result.Refusal.Reason, Message: strings.Join(result.Refusal.Args, " ")}
			}
			resp.Outcomes = append(resp.Outcomes, outcome)
		}

		resp.Moves, resp.HostLosses = resource.ForecastGroup(rehearsal, req)
		return resp, nil
	})
}

// readCluster returns what the API would show of a state to the deploy of a project.
func readCluster(view *cluster.State, project *rollout.Project) *rollout.Cluster {
	c := &rollout.Cluster{
		Generations:    map[string][]*blixardv1.VMGeneration{},
		Images:         map[string]*blixardv1.Image{},
		CurrentSecrets: map[string]string{},
	}

	view.VMs("", func(vm *logv1.VM) bool {
		c.VMs = append(c.VMs, resource.VMIn(view, view.Shown(vm)))
		c.Generations[vm.Name] = resource.Generations(vm, view.History(vm.Name), noName)
		return true
	})
	for node := range view.Nodes {
		c.Nodes = append(c.Nodes, resource.Node(view, node))
	}
	for volume := range view.Volumes {
		c.Volumes = append(c.Volumes, resource.Volume(view, volume))
	}
	if network := view.Network(projectName); network != nil {
		c.Networks = append(c.Networks, resource.Network(network, 0, 0))
	}

	// The simulator stores the value of a secret unencrypted.
	for _, stored := range view.Secrets() {
		secret := resource.Secret(stored, nil)
		c.Secrets = append(c.Secrets, secret)
		for _, wanted := range project.Secrets {
			name := wanted.Create.Name
			if rollout.IsVersionOf(secret, project.Name, name) && bytes.Equal(stored.Encrypted, wanted.Create.Spec.Value) {
				c.CurrentSecrets[name] = stored.Name
			}
		}
	}

	for _, name := range images {
		if image := view.Image(name); image != nil {
			c.Images[name] = resource.Image(image, noName)
		}
	}
	return c
}

// observe answers a WaitVM without a timeout.
func observe(view *cluster.State, req *blixardv1.WaitVMRequest) rollout.Result {
	name, container := bootspec.SplitName(req.Name)
	vm := view.VM(name)
	isReplaced := req.Uid != "" && vm.GetUid() != req.Uid
	if record.Member(vm, container) == nil || isReplaced {
		if req.Condition == blixardv1.VMCondition_VM_CONDITION_DELETED {
			return rollout.Result{}
		}
		return rollout.Result{Err: errGone}
	}

	shown := view.Shown(vm)
	done, refusal := resource.MemberFulfils(shown, container, req.Condition, req.Revision)
	if refusal != nil {
		refusal.Reason = "" // the trace has only the message, which describes a failed wait completely
	}
	return rollout.Result{VM: resource.Member(resource.VMIn(view, shown), container), TimedOut: !done, Err: asError(refusal)}
}

// getVM answers a GetVM.
func getVM(view *cluster.State, name string) rollout.Result {
	res := observe(view, &blixardv1.WaitVMRequest{Name: name, Condition: blixardv1.VMCondition_VM_CONDITION_DELETED})
	res.TimedOut = false
	if res.VM == nil {
		res.Err = errGone
	}
	return res
}

// operationOf returns the operation for a request of the API, with its annotations and its condition.
func operationOf(req proto.Message) *client.Operation {
	type annotated interface{ GetAnnotations() map[string]string }
	type conditional interface {
		GetUid() string
		GetRevision() uint64
	}

	op := client.NewOperation(logMessageOf(req))
	if req, ok := req.(annotated); ok {
		op.Command.Tags = &logv1.TagChange{Annotations: req.GetAnnotations()}
	}
	if req, ok := req.(interface{ GetProject() string }); ok {
		op.Command.Project = req.GetProject()
	}
	if req, ok := req.(conditional); ok {
		op.Command.IfUid = req.GetUid()
		op.Command.IfRevision = req.GetRevision()
	}
	return op
}

// logMessageOf returns the message of Command.op for a request of the API.
func logMessageOf(req proto.Message) proto.Message {
	switch req := req.(type) {
	case *blixardv1.CreateVMRequest:
		return &logv1.CreateVMOp{Name: req.Name, Spec: logv1.Clone(req.Spec), StoppedContainers: req.StoppedContainers}
	case *blixardv1.UpdateVMRequest:
		if req.Spec == nil {
			return &logv1.TagOnlyOp{Kind: logv1.Kind_KIND_VM, Name: req.Name}
		}
		return updateOf(req)
	case *blixardv1.MigrateVMRequest:
		return &logv1.MigrateVMOp{Name: req.Name, To: req.Node, Offline: req.Offline}
	case *blixardv1.RestartVMRequest:
		name, container := bootspec.SplitName(req.Name)
		return &logv1.PowerOp{Name: name, Container: container, Run: true, Restart: true}
	case *blixardv1.RollbackVMRequest:
		return &logv1.RollbackVMOp{Name: req.Name, SpecGeneration: req.Generation, Restart: req.Restart}
	case *blixardv1.DeleteVMRequest:
		return &logv1.DeleteVMOp{Name: req.Name, KeepDisks: req.KeepDisks, Volumes: req.DeleteVolumes}

	case *blixardv1.CreateVolumeRequest:
		return &logv1.CreateVolumeOp{Name: req.Name, Spec: &logv1.VolumeSpec{SizeMib: req.Spec.SizeBytes / blixardv1.MiB}}
	case *blixardv1.DeleteVolumeRequest:
		return &logv1.DeleteVolumeOp{Name: req.Name}
	case *blixardv1.CreateNetworkRequest:
		return &logv1.CreateNetworkOp{Name: req.Name, Spec: &logv1.NetworkSpec{}}
	case *blixardv1.DeleteNetworkRequest:
		return &logv1.DeleteNetworkOp{Name: req.Name}
	case *blixardv1.CreateSecretRequest:
		return &logv1.PutSecretOp{Name: req.Name, Encrypted: req.Spec.Value}
	case *blixardv1.DeleteSecretRequest:
		return &logv1.DeleteSecretOp{Name: req.Name}
	}
	panic(fmt.Sprintf("the simulated project needs no %T", req))
}

// updateOf returns the operation for an update of the whole spec, or of the fields in its mask.
func updateOf(req *blixardv1.UpdateVMRequest) *logv1.UpdateVMOp {
	op := &logv1.UpdateVMOp{Name: req.Name, Spec: logv1.Clone(req.Spec), Restart: req.Restart, ResolveImage: req.ResolveImage}
	op.StoppedContainers = req.StoppedContainers
	for _, path := range req.UpdateMask {
		if field, isOfSpec := strings.CutPrefix(path, "spec."); isOfSpec {
			op.Merge = true
			op.Fields = append(op.Fields, field)
		}
	}
	return op
}
