package check

import (
	"cmp"
	"math/rand/v2"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
)

// tryTrespass lets an editor reach for a VM that only admins may change, or for something that this VM uses.
func (w *env) tryTrespass(r *rand.Rand, state *cluster.State) {
	victim := pickVM(r, state, func(vm *logv1.VM) bool {
		usesOthers := len(vm.Spec.Volumes)+len(vm.Spec.Secrets) > 0
		isGuardedByNetwork := access.IsGuarded(state, vm) && !reachesHost(vm.Spec)
		isOfProject := vm.Project != "" || strings.Contains(vm.Spec.Service, "/")
		return isOfProject || isGuardedByNetwork || (reachesHost(vm.Spec) && usesOthers)
	})
	publishes := func(vm *logv1.VM) bool { return vm.Project != "" && len(rollout.PortsOf(vm.Spec)) > 0 }
	if toss(r) {
		victim = cmp.Or(pickVM(r, state, publishes), victim)
	}
	users := state.Users()
	if victim == nil || len(users) == 0 {
		return
	}

	var op proto.Message = client.DrawTrespass(r, victim)
	if toss(r) {
		op = chance.Pick(r, drawOpsAround(r, state, victim)...)
	}
	w.checks["trials"]++
	w.tryCommandAs(state.ReadOnlyCopy(), op, chance.Pick(r, users...), logv1.Role_ROLE_EDITOR)
}

// drawOpsAround returns operations on a VM, and on its volumes, secrets and snapshots.
func drawOpsAround(r *rand.Rand, state *cluster.State, vm *logv1.VM) []proto.Message {
	node := pickRecord(r, state.Nodes).Name
	reserved := cmp.Or(vm.Project, "no") + chance.Pick(r, "-", "_") + "trial"
	other := pickVM(r, state, func(*logv1.VM) bool { return true })
	ops := []proto.Message{
		chance.Pick(r, drawVMOps(r, vm, node)...),
		&logv1.UpdateVMOp{Name: other.Name, Spec: client.DrawTrespass(r, vm).Spec},
		&logv1.CreateVolumeOp{Name: reserved, Spec: &logv1.VolumeSpec{SizeMib: 1}},
		&logv1.PutSecretOp{Name: reserved, Encrypted: []byte("present")},
		&logv1.SessionOp{Lock: "project/trial"},
	}

	for _, hold := range vm.Volumes {
		if volume := state.VolumeByUID(hold.Uid); volume != nil {
			ops = append(ops, chance.Pick(r, drawVolumeOps(r, volume, node)...), &logv1.SetVolumeBackupOp{Name: volume.Name, Backup: "off"})
		}
	}
	for _, mount := range vm.Spec.Secrets {
		ops = append(ops, &logv1.PutSecretOp{Name: mount.Secret, Encrypted: []byte("present"), Replace: true}, &logv1.DeleteSecretOp{Name: mount.Secret})
	}
	for snapshot := range state.Snapshots {
		if snapshot.VmUid == vm.Uid {
			name := snapshot.Name
			ops = append(ops, &logv1.CloneSnapshotOp{Name: name, Vm: "trial"}, &logv1.RestoreSnapshotOp{Name: name}, &logv1.DeleteSnapshotOp{Name: name})
		}
	}
	return ops
}
