package client

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// This file simulates membership changes. Each machine has an operator: an operator who adds, removes
// or replaces it through the API, one task at a time.
//
// An operator may be slow, and its requests may get late responses or none. An operator never wipes so
// many voters that acknowledged writes are lost (see mayLose). A machine that has lost its disk
// always returns under a new id.

// Operator is the operator of one machine.
type Operator struct {
	*client
	m             *world.Machine
	RemovesServer bool
}

// StartTask schedules a task, or returns false if the operator is busy.
func (o *Operator) StartTask(begin func()) bool {
	if o.m.Busy {
		return false
	}
	o.m.Busy = true
	o.pool.Tasks++
	o.RunAfter(0, begin)
	return true
}

// EndTask makes the operator available again.
func (o *Operator) EndTask() {
	o.m.Busy = false
	o.RemovesServer = false
	o.pool.Tasks--
}

// RunAfter calls f after d.
func (o *Operator) RunAfter(d time.Duration, f func()) {
	o.m.RunLater(int64(d), f)
}

// RunOp runs an operation, and calls then some time after its end.
func (o *Operator) RunOp(op *Operation, then func(*Operation)) {
	o.beginOp(op, func(op *Operation) {
		o.RunAfter(time.Duration(chance.Uniform(o.rand, 10*time.Millisecond, 2*time.Second)), func() { then(op) })
	})
}

// JoinFresh adds the machine to the cluster under an unused name, and starts its daemon.
func (o *Operator) JoinFresh() { o.JoinAs(o.freshName()) }

func (o *Operator) freshName() string {
	m := o.m
	name := m.Name
	m.NamesUsed++
	if m.NamesUsed > 1 {
		name = fmt.Sprintf("%s-%d", m.Name, m.NamesUsed)
	}
	return name
}

// JoinAs adds the machine to the cluster under a name, and starts its daemon.
func (o *Operator) JoinAs(name string) {
	if o.workload.Intruders {
		o.invite(func(invitation string) { o.joinWith(name, invitation) })
	} else {
		o.joinWith(name, "")
	}
}

func (o *Operator) joinWith(name, invitation string) {
	m := o.m
	o.RunOp(&Operation{Verb: AddNode, Name: name, Machine: m, invitation: invitation, anyName: o.rand.IntN(2) == 0}, func(op *Operation) {
		switch {
		case !op.Unknown && op.Error == nil:
			m.NodeName = op.Node.GetName()
			if err := m.JoinCluster(op.Node, o.w.ServerList()); err != nil {
				o.w.FailRun("an admitted node can join", "%v", err)
			}
			o.w.CountEvent("Joined")
			o.pool.secrets.spent = invitation
			o.EndTask()
		case op.Unknown: // the node may have been added, with an unknown id
			o.RemoveNode(name, 1<<30, func(bool) { o.RunAfter(time.Second, o.JoinFresh) })
		case op.Error.Reason == text.FloatingOfMachine.Name:
			m.IsRenumbered = true
			o.RunAfter(time.Second, o.JoinFresh)
		default:
			o.EndTask()
		}
	})
}

// JoinWithoutDatabase lets a machine join whose node was removed as lost, and confirms that this node is off.
func (o *Operator) JoinWithoutDatabase() {
	lost := o.m.ID
	o.m.EndEarlierInstances(func() {
		o.m.ForgetIdentity()
		o.ConfirmOff(lost, o.JoinFresh)
	})
}

// RemoveNode removes a node in at most tries attempts, and deletes its VMs and volumes between them.
func (o *Operator) RemoveNode(name string, tries int, then func(removed bool)) {
	o.RemoveBy(&Operation{Verb: RemoveNode, Name: name}, tries, then)
}

// RemoveAsLost removes a node as lost whose machine is off and never returns as that node. The
// operator confirms that the machine is off, at once or afterwards.
func (o *Operator) RemoveAsLost(name string, then func()) {
	node := o.w.Newest.NodeByName(name).GetId()
	o.RemoveBy(&Operation{Verb: RemoveLostNode, Name: name, Off: o.rand.IntN(2) == 0}, 1<<30, func(bool) {
		if o.pool.needsConfirmation(node) {
			o.ConfirmOff(node, then)
		} else {
			then()
		}
	})
}

// ConfirmOff confirms that the machine of a node was off, until that is accepted, or the
// node is in another epoch or gone.
func (o *Operator) ConfirmOff(node uint64, then func()) {
	o.confirmEpoch(node, o.w.Newest.Nodes[node].GetHost().GetEpoch(), then)
}

func (o *Operator) confirmEpoch(node, epoch uint64, then func()) {
	n := o.w.Newest.Nodes[node]
	if h := n.GetHost(); h.GetEpoch() != epoch || epoch == 0 || h.Off || h.EpochState == logv1.EpochState_EPOCH_STATE_OFF {
		then()
		return
	}
	o.RunOp(&Operation{Verb: ConfirmOff, Name: n.Name, Epoch: epoch}, func(op *Operation) {
		o.w.CountEvent("ConfirmedOff")
		o.RunAfter(time.Second, func() { o.confirmEpoch(node, epoch, then) })
	})
}

// RemoveBy repeats a removal at most tries times, and calls then with the result.
func (o *Operator) RemoveBy(how *Operation, tries int, then func(removed bool)) {
	op := *how // each try is an operation of its own
	name := how.Name
	o.RunOp(&op, func(op *Operation) {
		code := op.Error.GetCode()
		switch {
		case code == logv1.ErrorCode_ERROR_CODE_NOT_FOUND && how.Verb == RemoveNode && !o.w.IsRemoved(name) && o.w.Newest.NodeByName(name) != nil:
			o.RunAfter(time.Second, func() { o.RemoveBy(how, tries, then) }) // a delayed request has added the node meanwhile
		case !op.Unknown && (op.Error == nil || code == logv1.ErrorCode_ERROR_CODE_NOT_FOUND):
			o.w.CountEvent("Removed")
			o.whenGone(name, func() { then(true) })
		case tries <= 1 && !op.Unknown:
			then(false)
		case how.Verb == RemoveLostNode:
			o.RunAfter(3*time.Second, func() { o.RemoveBy(how, tries-1, then) })
		default:
			o.purgeNode(name, func() {
				o.RunAfter(3*time.Second, func() { o.RemoveBy(how, tries-1, then) })
			})
		}
	})
}

// whenGone calls then once a remaining server shows the removal. Until then, the quorum may still
// need the removed server.
func (o *Operator) whenGone(name string, then func()) {
	if o.w.IsRemoved(name) {
		then()
		return
	}
	o.RunAfter(time.Second, func() { o.whenGone(name, then) })
}

// purgeNode deletes the VMs and volumes of a node.
func (o *Operator) purgeNode(name string, then func()) {
	var names, volumes []string
	if node := o.w.Newest.NodeByName(name); node != nil {
		names = o.w.Newest.VMsOn(node.Id)
		volumes = o.w.Newest.VolumesOn(node.Id)
	}
	var next func()
	next = func() {
		if len(names)+len(volumes) == 0 {
			then()
			return
		}
		if len(names) == 0 {
			op := &Operation{Verb: DeleteVolume, Name: volumes[0]}
			volumes = volumes[1:]
			o.RunOp(op, func(*Operation) { next() })
			return
		}
		op := &Operation{Verb: Delete, Name: names[0]}
		names = names[1:]
		o.RunOp(op, func(*Operation) { next() })
	}
	next()
}

// confirmRefusedBoots confirms, every 5 s, the reboots of hosts that get no lease without a
// confirmation.
func (p *Pool) confirmRefusedBoots() {
	w := p.w
	for _, m := range w.Machines {
		if p.operators[m].awaitsRebootConfirmation() && p.needsConfirmation(m.ID) && p.ConfirmReboot(m) {
			w.CountEvent("ConfirmedReboot")
		}
	}
	w.RunLater(int64(5*time.Second), p.confirmRefusedBoots)
}

// needsConfirmation reports whether an operator confirms that a node is off. A frugal one does so only if the node
// has a VM that no lease ends, or is a known clone (docs/cluster.md). If the cluster waits for any other confirmation,
// it does not converge.
func (p *Pool) needsConfirmation(node uint64) bool {
	n := &p.w.Newest
	h := n.Nodes[node].GetHost()
	isContained := h.GetFacts().GetHoldsForks()
	isClone := len(h.GetRefusedMachineIds()) > 0 && member.HasEvent(n.Nodes[node], vocab.EventHostCloned, h.RefusedBoot)
	return !p.Workload.Frugal || isClone || slices.ContainsFunc(world.SortedValues(n.VMs), func(vm *logv1.VM) bool {
		at := record.PlacementOn(vm, node)
		return at != nil && (at.Lease == logv1.LeaseClass_LEASE_CLASS_NONE || !isContained && vm.Spec.GetBoot() == nil)
	})
}

// ConfirmReboot starts a confirmation if the boot that owns the host's epoch has ended, and reports
// whether it did.
func (p *Pool) ConfirmReboot(m *world.Machine) bool {
	o := p.operators[m]
	return o.hasOwningBootEnded() && o.StartTask(func() { o.ConfirmOff(m.ID, o.EndTask) })
}

func (o *Operator) hasOwningBootEnded() bool {
	m := o.m
	h := o.w.Newest.Nodes[o.m.ID].GetHost()
	copied := slices.ContainsFunc(o.w.Machines, func(c *world.Machine) bool { return c.CloneOf == m })
	return m.IsMember && m.CloneOf == nil && !copied && h.GetEpoch() != 0 && !(m.On && h.BootId == m.BootID)
}

// awaitsRebootConfirmation reports whether the machine gets no lease until its operator confirms the reboot.
func (o *Operator) awaitsRebootConfirmation() bool {
	n := o.w.Newest.Nodes[o.m.ID] // a late Sync of an earlier boot may be the last that was refused
	return n.GetHost().GetRefusedBoot() != "" && member.HasEvent(n, vocab.EventHostRefused, o.m.BootID) && o.hasOwningBootEnded()
}
