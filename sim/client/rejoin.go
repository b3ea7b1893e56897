package client

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// The operators follow the dialogue of 'cluster restore' (docs/spec/restore.md). They may be slow, and may choose
// old or empty disks, but all that they confirm is true.

// RemoveAllAsLost removes nodes as lost, one after another.
func (o *Operator) RemoveAllAsLost(names []string) {
	if len(names) == 0 {
		o.EndTask()
		return
	}
	o.RemoveAsLost(names[0], func() { o.RemoveAllAsLost(names[1:]) })
}

// RejoinLate keeps the machine off until some time after the confirmation. Its old daemon then starts
// before the rejoin, and may get the proof of the new generation.
func (o *Operator) RejoinLate() {
	o.m.PowerOff()
	if !o.w.Newest.Meta.GetRecovery().GetConfirmed() {
		o.RunAfter(time.Second, o.RejoinLate)
		return
	}

	o.RunAfter(20*time.Second, func() {
		o.w.CountEvent("RejoinedLate")
		o.m.PowerOn()
		o.RunAfter(10*time.Second, o.RejoinCluster)
	})
}

// RejoinCluster ends the machine's VMs, and readmits it to the restored cluster. If that is rejected, the machine is
// wiped and joins as a new node.
func (o *Operator) RejoinCluster() { o.m.LeaveOldCluster(o.requestReadmission) }

func (o *Operator) requestReadmission() {
	if o.w.Newest.Nodes[o.m.ID] == nil {
		o.invite(o.m.NodeName, o.readmitWith)
		return
	}
	o.readmitWith("")
}

func (o *Operator) readmitWith(invitation string) {
	m := o.m
	world.Emit(o.w, world.VersionDeclared{Node: m.ID, MaxClusterVersion: m.MaxClusterVersion}) // the daemon may not have started since an upgrade

	o.RunOp(&Operation{Verb: Readmit, Name: m.NodeName, Machine: m, invitation: invitation}, func(op *Operation) {
		switch {
		case op.Unknown, op.Error.GetReason() == text.TokenExpired.Name:
			o.RunAfter(time.Second, o.requestReadmission)
		case op.Error != nil:
			m.Reinstall()
			o.RunAfter(time.Second, func() { o.replaceNode(op.Name) })
		default:
			m.NodeName = op.Node.GetName()
			if err := m.JoinCluster(op.Node, o.w.ServerList()); err != nil {
				o.w.FailRun("a node can rejoin", "%s: %v", m.Name, err)
			}
			o.w.CountEvent("Rejoined")
			o.EndTask()
		}
	})
}

// replaceNode joins the wiped machine as a new node, after removing its old one if the cluster still waits for that.
func (o *Operator) replaceNode(name string) {
	old := o.w.Newest.NodeByName(name)
	if old == nil || o.w.ByID(old.Id) != nil {
		o.JoinFresh()
		return
	}
	o.RemoveAsLost(name, o.JoinFresh)
}

// RestoreHabits are the choices of the admin who finishes a restore.
type RestoreHabits struct {
	// Hesitation is the time before each step.
	Hesitation time.Duration
	// AcceptsEarly accepts disks before all hosts have reported.
	AcceptsEarly bool
	// IsErratic accepts only some volumes at a time, and sometimes an older file or an empty disk.
	IsErratic bool
	// HasBackups accepts a backup of a volume in place of an empty one.
	HasBackups bool
}

// FinishRestore confirms the old machines as soon as that is true, and then accepts disks until no volume is unlocated.
func (p *Pool) FinishRestore(habits RestoreHabits) {
	generation := p.w.Generation
	pause := int64(2*time.Second + habits.Hesitation)

	var step func()
	step = func() {
		state := p.w.View()
		if p.w.Generation != generation { // another disaster has happened
			return
		}
		if state != nil && IsRestoreFinished(state) {
			return
		}

		p.w.RunLater(pause, step)
		if state == nil || p.restorer.op != nil {
			return
		}
		if op := p.nextRestoreStep(state, habits); op != nil {
			p.restorer.beginOp(op, nil)
		}
	}
	p.w.RunLater(pause, step)

	if habits.HasBackups {
		p.populateVolumes()
	}
}

// IsRestoreFinished reports whether no VM or volume waits for a step of a restore.
func IsRestoreFinished(state *cluster.State) bool {
	return !state.AwaitsConfirmation() && len(state.UnlocatedVolumes()) == 0
}

// nextRestoreStep returns the admin's next request, or nil if the admin waits.
func (p *Pool) nextRestoreStep(state *cluster.State, habits RestoreHabits) *Operation {
	if state.AwaitsConfirmation() {
		if slices.ContainsFunc(p.w.Machines, (*world.Machine).IsOnInOldCluster) {
			return nil
		}
		p.w.CountEvent("ConfirmedOld")
		return p.Confirmation()
	}
	if len(state.UnreportedHosts()) > 0 && !habits.AcceptsEarly {
		return nil
	}

	op := &logv1.AcceptVolumesOp{}
	random := p.restorer.choice
	for _, unlocated := range state.UnlocatedVolumes() {
		if habits.IsErratic && random.IntN(4) == 0 { // this volume waits for a later request
			continue
		}

		file := unlocated.Newest
		if habits.IsErratic && random.IntN(4) == 0 { // an older file, or an empty disk
			file = chance.Pick(random, append(unlocated.Others, nil)...)
		}

		choice := &logv1.VolumeChoice{Name: unlocated.Volume.Name, Empty: true}
		if file != nil && copies.IsComplete(file) {
			choice = cluster.ChoiceOf(unlocated.Volume.Name, file)
		} else if habits.HasBackups {
			choice.Empty = false
			choice.PopulateFrom = &logv1.PopulateSource{BackupId: "nightly", SavedUid: unlocated.Volume.Uid, SizeMib: unlocated.Volume.Spec.SizeMib}
		}
		op.Choices = append(op.Choices, choice)
	}
	return NewOperation(op)
}

// Confirmation returns the request of 'cluster confirm-off', with the true answer about the machines that joined after the backup.
func (p *Pool) Confirmation() *Operation {
	op := &logv1.ConfirmOldOffOp{NoOtherMachines: !p.w.LacksLaterMachine()}
	for _, n := range p.w.Newest.Meta.GetRecovery().GetOldMachines() {
		op.NodeIds = append(op.NodeIds, n.Id)
	}
	return NewOperation(op)
}
