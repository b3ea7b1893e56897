package deployer

import (
	"bytes"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/sim/client"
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
	f := d.project()
	c := &rollout.Cluster{Generations: map[string][]*blixardv1.VMGeneration{}, Images: map[string]*blixardv1.Image{}, CurrentSecrets: map[string]string{}}
	view.VMs("", func(vm *logv1.VM) bool {
		c.VMs, c.Generations[vm.Name] = append(c.VMs, resource.VMIn(view, view.Shown(vm))), resource.Generations(vm, view.History(vm.Name), noName)
		return true
	})
	for n := range view.Nodes {
		c.Nodes = append(c.Nodes, resource.Node(view, n))
	}
	for v := range view.Volumes {
		c.Volumes = append(c.Volumes, resource.Volume(view, v))
	}
	if n := view.Network(projectName); n != nil {
		c.Networks = append(c.Networks, resource.Network(n, 0, 0))
	}
	for _, s := range view.Secrets() {
		secret := resource.Secret(s, nil)
		c.Secrets = append(c.Secrets, secret)
		for _, wanted := range f.Secrets {
			if rollout.IsVersionOf(secret, f.Name, wanted.Create.Name) && bytes.Equal(s.Encrypted, wanted.Create.Spec.Value) {
				c.CurrentSecrets[wanted.Create.Name] = s.Name
			}
		}
	}
	for _, name := range images {
		if image := view.Image(name); image != nil {
			c.Images[name] = resource.Image(image, noName)
		}
	}
	return rollout.NewPlan(f, c, d.Options)
}

// observe answers a WaitVM without a timeout.
func observe(view *cluster.State, req *blixardv1.WaitVMRequest) rollout.Result {
	vm := view.VM(req.Name)
	if isGone := vm == nil || req.Uid != "" && vm.Uid != req.Uid; isGone && req.Condition == blixardv1.VMCondition_VM_CONDITION_DELETED {
		return rollout.Result{}
	} else if isGone {
		return rollout.Result{Err: errGone}
	}
	done, refusal := resource.Fulfils(view.Shown(vm), req.Condition, req.Revision)
	return rollout.Result{VM: resource.VMIn(view, view.Shown(vm)), TimedOut: !done, Err: asError(refusal)}
}

func operationOf(req proto.Message) *client.Operation {
	var op proto.Message
	switch req := req.(type) {
	case *blixardv1.CreateVMRequest:
		op = &logv1.CreateVMOp{Name: req.Name, Spec: logv1.Clone(req.Spec)}
	case *blixardv1.UpdateVMRequest:
		if op = (&logv1.TagOnlyOp{Kind: logv1.Kind_KIND_VM, Name: req.Name}); req.Spec != nil {
			op = &logv1.UpdateVMOp{Name: req.Name, Spec: logv1.Clone(req.Spec), Restart: req.Restart, ResolveImage: req.ResolveImage}
		}
	case *blixardv1.RestartVMRequest:
		op = &logv1.PowerOp{Name: req.Name, Run: true, Restart: true}
	case *blixardv1.RollbackVMRequest:
		op = &logv1.RollbackVMOp{Name: req.Name, SpecGeneration: req.Generation, Restart: req.Restart}
	case *blixardv1.DeleteVMRequest:
		op = &logv1.DeleteVMOp{Name: req.Name, KeepDisks: req.KeepDisks, Volumes: req.DeleteVolumes}
	case *blixardv1.CreateVolumeRequest:
		op = &logv1.CreateVolumeOp{Name: req.Name, Spec: &logv1.VolumeSpec{SizeMib: req.Spec.SizeBytes >> 20}}
	case *blixardv1.DeleteVolumeRequest:
		op = &logv1.DeleteVolumeOp{Name: req.Name}
	case *blixardv1.CreateNetworkRequest:
		op = &logv1.CreateNetworkOp{Name: req.Name, Spec: &logv1.NetworkSpec{}}
	case *blixardv1.DeleteNetworkRequest:
		op = &logv1.DeleteNetworkOp{Name: req.Name}
	case *blixardv1.CreateSecretRequest:
		op = &logv1.PutSecretOp{Name: req.Name, Encrypted: req.Spec.Value}
	case *blixardv1.DeleteSecretRequest:
		op = &logv1.DeleteSecretOp{Name: req.Name}
	default:
		panic(fmt.Sprintf("the simulated project needs no %T", req))
	}
	out := client.NewOperation(op)
	if req, ok := req.(interface{ GetAnnotations() map[string]string }); ok {
		out.Command.Tags = &logv1.TagChange{Annotations: req.GetAnnotations()}
	}
	if req, ok := req.(interface {
		GetUid() string
		GetRevision() uint64
	}); ok {
		out.Command.IfUid, out.Command.IfRevision = req.GetUid(), req.GetRevision()
	}
	return out
}
