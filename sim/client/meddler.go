package client

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// A meddler acts at the worst moment: it deletes, recovers, moves and reconfigures exactly what is in transition.
// Package fault does the same to nodes.

// meddlingRate is the probability that a meddler reacts to a stage for the first time in a run.
const meddlingRate = 0.4

// startMeddler adds a client that waits for transitions. In a script, it only runs its calls.
func (p *Pool) startMeddler() {
	c := p.newClient()
	c.random = true
	if p.w.Config.Scripted {
		return
	}

	p.w.AimAtTransitions(c.choice, meddlingRate, func(transition newest.Transition) bool {
		if c.op != nil {
			return false
		}

		delay := world.DrawReactionTime(c.choice)

		// A further request may undo or repeat the first one, before any host has reported on that.
		for range chance.Pick(c.choice, 1, 1, 2, 3) {
			p.w.ScheduleOperation(delay, func() {
				if p.w.Phase == world.Safety && c.op == nil {
					c.meddle(transition)
				}
			})
			delay += chance.Uniform(c.choice, 10*time.Millisecond, 100*time.Millisecond)
		}
		return true
	})
}

// meddle begins an operation on a VM or a volume that takes part in a transition, if any does.
func (c *client) meddle(transition newest.Transition) {
	r := c.choice
	vms, volumes := c.w.Newest.Affected(transition)
	vms = slices.DeleteFunc(vms, func(vm *logv1.VM) bool { return c.isOfProgram(vm.Name, vm.Project) })
	volumes = slices.DeleteFunc(volumes, func(v *logv1.ClusterVolume) bool { return v.IsStaged() || c.isOfProgram(v.Name, v.Project) })

	prefersVolume := r.IntN(4) == 0
	if transition.VM == nil {
		prefersVolume = r.IntN(3) > 0
	}

	switch {
	case len(volumes) > 0 && (prefersVolume || len(vms) == 0):
		c.beginCommand(commandOf(c.drawVolumeMeddling(chance.Pick(r, volumes...))))
	case len(vms) > 0:
		c.meddleWithVM(chance.Pick(r, vms...))
	default:
		return
	}
	c.w.CountEvent("Meddling")
}

// isOfProgram reports whether a resource belongs to a deploy or a session, whose checkers assume no other user.
func (c *client) isOfProgram(name, project string) bool {
	isDeployed := project != "" && c.workload.Deployers > 0
	return isDeployed || strings.HasPrefix(name, generatedPrefix) || strings.Contains(name, "-for-")
}

func (c *client) meddleWithVM(vm *logv1.VM) {
	r := c.choice
	if IsExplored(vm.Name) {
		c.beginCommand(commandOf(c.drawVMMeddling(vm)))
		return
	}

	// The sequential model of the other VMs has only verbs.
	op := &Operation{Name: vm.Name}
	op.Verb = chance.Pick(r, Delete, Stop, Start, Restart, Update, Rollback, PauseVM, ResumeVM, MigrateVM, MigrateOffline)
	if vm.Migration.GetOther() != nil && r.IntN(2) == 0 {
		op.Verb = CancelMigration
	}
	if op.Verb == Update {
		op.Spec = c.drawSpecFor(op, vm.Name)
	}
	c.beginVerb(op)
}

func (c *client) drawVMMeddling(vm *logv1.VM) proto.Message {
	r := c.choice
	name := vm.Name
	if vm.Migration.GetOther() != nil && r.IntN(2) == 0 {
		return &logv1.CancelMigrationOp{Name: name}
	}
	if isOfTenant(name) && r.IntN(2) == 0 {
		return c.drawClaimOp(name)
	}

	ops := []proto.Message{
		&logv1.DeleteVMOp{Name: name, Volumes: r.IntN(2) == 0, Purge: r.IntN(4) == 0},
		&logv1.PowerOp{Name: name},
		&logv1.PowerOp{Name: name, Run: true, NewDisks: c.missingDisks(vm)},
		&logv1.PowerOp{Name: name, Run: true, Restart: true},
		&logv1.PauseOp{Name: name, Paused: !vm.Paused},
		&logv1.RollbackVMOp{Name: name, Restart: r.IntN(2) == 0},
		&logv1.MigrateVMOp{Name: name, TimeoutMs: 60_000},
		&logv1.MigrateVMOp{Name: name, Offline: true},
		c.drawContainerSnapshotOp(vm),
	}
	if strings.HasPrefix(name, copiedPrefix) {
		ops = append(ops, c.drawCopyCountUpdate(vm), c.drawCopyCountUpdate(vm), c.drawSpecUpdate(vm))
	}
	return chance.Pick(r, ops...)
}

func (c *client) drawVolumeMeddling(volume *logv1.ClusterVolume) proto.Message {
	r := c.choice
	name := volume.Name
	ops := []proto.Message{
		&logv1.DeleteVolumeOp{Name: name, Purge: r.IntN(4) == 0},
		&logv1.GrowVolumeOp{Name: name, SizeMib: volume.Spec.SizeMib + 64},
	}
	if isOfTenant(name) {
		ops = append(ops, &logv1.SetCopyCountOp{Name: name, CopyCount: c.drawCopyCount()})
	}

	if volume.Replication != nil && len(volume.Copies) > 0 {
		from := c.w.Newest.Nodes[chance.Pick(r, volume.Copies...).NodeId].GetName()
		recovery := &logv1.RecoverVolumeOp{Name: name, From: from}
		ops = append(ops, recovery, recovery,
			&logv1.SetCopyCountOp{Name: name, CopyCount: c.drawCopyCount()},
			&logv1.VerifyVolumeOp{Name: name},
			&logv1.RepairVolumeOp{Name: name, From: from},
		)
	}
	return chance.Pick(r, ops...)
}
