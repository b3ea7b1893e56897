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

// This file simulates membership changes. Each machine has an operator, who adds, removes
// or replaces it through the API, one task at a time.
//
// An operator may be slow, and its requests may get late responses or none. An operator never wipes so
// many voters that acknowledged writes are lost (see mayLose). A machine that has lost its disk
// always returns under a new id.

// untilRemoved is a number of attempts that a removal never uses up.
const untilRemoved = 1 << 30

// ConfirmationHolds is the promise that an operator need not repeat 'node confirm-off' again and again.
const ConfirmationHolds = "a confirmation leads to a fence"

// maxConfirmations limits the accepted confirmations for one epoch. Only a delayed message of the machine may cancel one
// (docs/spec/cluster.md), which is rare. An operator with endless patience would hide needless cancellations.
const maxConfirmations = 3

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
	o.RunAfter(0, begin)
	return true
}

// EndTask makes the operator available again.
func (o *Operator) EndTask() {
	o.m.Busy = false
	o.RemovesServer = false
}

// RunAfter calls f after d.
func (o *Operator) RunAfter(d time.Duration, f func()) {
	o.m.RunLater(int64(d), f)
}

// RunOp runs an operation, and calls then some time after its end.
func (o *Operator) RunOp(op *Operation, then func(*Operation)) {
	o.beginOp(op, func(op *Operation) {
		delay := time.Duration(chance.Uniform(o.rand, 10*time.Millisecond, 2*time.Second))
		o.RunAfter(delay, func() { then(op) })
	})
}

// JoinFresh adds the machine to the cluster under an unused name, and starts its daemon.
func (o *Operator) JoinFresh() { o.JoinAs(o.freshName()) }

func (o *Operator) freshName() string {
	o.m.NamesUsed++
	return nthName(o.m, o.m.NamesUsed)
}

// nthName returns the name under which a machine joins for the nth time.
func nthName(m *world.Machine, n int) string {
	if n == 1 {
		return m.Name
	}
	return fmt.Sprintf("%s-%d", m.Name, n)
}

// JoinAs adds the machine to the cluster under a name, and starts its daemon.
func (o *Operator) JoinAs(name string) {
	o.m.EndEarlierInstances(func() {
		if o.workload.Intruders {
			o.findInvitation(name, func(invitation string) { o.joinWith(name, invitation) })
		} else {
			o.joinWith(name, "")
		}
	})
}

func (o *Operator) joinWith(name, invitation string) {
	o.requestAdmission(&Operation{Verb: AddNode, Name: name, Machine: o.m, invitation: invitation, anyName: o.rand.IntN(2) == 0})
}

// requestAdmission runs an operation with the verb AddNode, and continues until the machine has joined.
func (o *Operator) requestAdmission(add *Operation) {
	m := o.m
	name := add.Name
	invitation := add.invitation
	isRepeat := add.nodeKey != ""

	// A daemon that has missed the answer asks again with the same key, and with the invitation that it may have spent.
	mayRepeat := invitation != "" && !isRepeat
	repeatAs := func(name string) {
		o.w.CountEvent("RepeatedJoin")
		o.requestAdmission(&Operation{Verb: AddNode, Name: name, Machine: m, invitation: invitation, anyName: add.anyName, nodeKey: add.nodeKey})
	}

	o.RunOp(add, func(op *Operation) {
		switch {
		case op.succeeded() && mayRepeat && o.rand.IntN(3) == 0: // the daemon has crashed before it has stored the answer
			repeatAs(op.Node.GetName())
		case op.succeeded():
			m.NodeName = op.Node.GetName()
			if err := m.JoinCluster(op.Node, o.w.ServerList()); err != nil {
				o.w.FailRun("an admitted node can join", "%v", err)
			}
			o.w.CountEvent("Joined")
			o.pool.secrets.spent = invitation
			o.pool.secrets.spentBy = m.NodeName
			o.EndTask()
		case op.Unknown && mayRepeat:
			repeatAs(name)
		case op.Unknown, isRepeat: // the node may have been added, with an unknown id
			o.RemoveNode(name, untilRemoved, func(bool) { o.RunAfter(time.Second, o.JoinFresh) })
		case op.Error.Reason == text.TokenInvalid.Name: // new keys or an eviction have revoked the invitation
			o.RunAfter(time.Second, func() { o.JoinAs(name) })
		case op.Error.Reason == text.NameNotInvited.Name: // another machine has joined under that name
			o.RunAfter(time.Second, func() { o.JoinAs(name) })
		case op.Error.Reason == text.TokenExpired.Name: // the clock of the leader has jumped
			o.RunAfter(time.Second, func() { o.JoinAs(name) })
		case op.Error.Reason == text.FloatingOfMachine.Name:
			m.IsRenumbered = true
			o.RunAfter(time.Second, o.JoinFresh)
		case op.Error.Reason == text.ClusterVersionTooLow.Name:
			m.InstallBinary(world.NextClusterVersion)
			o.RunAfter(time.Second, o.JoinFresh)
		case op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_INTERNAL: // the decision has panicked, and changed nothing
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
	removal := &Operation{Verb: RemoveLostNode, Name: name, Off: o.rand.IntN(2) == 0}
	o.RemoveBy(removal, untilRemoved, func(bool) {
		if o.pool.needsConfirmation(node) {
			o.ConfirmOff(node, then)
		} else {
			then()
		}
	})
}

// ConfirmOff confirms that the machine of a node was off, until the node is fenced, in another epoch or gone.
// 'node confirm-off' waits for that too, and asks the operator to repeat a confirmation that a late heartbeat has cancelled.
func (o *Operator) ConfirmOff(node uint64, then func()) {
	o.confirmEpoch(node, o.w.Newest.Nodes[node].GetHost().GetEpoch(), 0, then)
}

// confirmEpoch continues ConfirmOff after a number of accepted confirmations.
func (o *Operator) confirmEpoch(id, epoch uint64, accepted int, then func()) {
	node := o.w.Newest.Nodes[id]
	host := node.GetHost()
	isInEpoch := epoch != 0 && host.GetEpoch() == epoch
	if !isInEpoch || host.EpochState == logv1.EpochState_EPOCH_STATE_OFF {
		then()
		return
	}

	lookAgain := func() { o.RunAfter(time.Second, func() { o.confirmEpoch(id, epoch, accepted, then) }) }
	if host.Off {
		lookAgain()
		return
	}

	if accepted == maxConfirmations {
		o.w.FailRun(ConfirmationHolds, "the cluster has cancelled %d confirmations that %s is off", accepted, node.Name)
		return
	}

	o.RunOp(&Operation{Verb: ConfirmOff, Name: node.Name, Epoch: epoch}, func(op *Operation) {
		if op.succeeded() {
			accepted++
		}
		o.w.CountEvent("ConfirmedOff")
		lookAgain()
	})
}

// RemoveBy repeats a removal at most tries times, and calls then with the result.
func (o *Operator) RemoveBy(how *Operation, tries int, then func(removed bool)) {
	name := how.Name
	retry := func() {
		o.RunAfter(3*time.Second, func() { o.RemoveBy(how, tries-1, then) })
	}

	id := o.w.Newest.NodeByName(name).GetId()
	attempt := *how // each try is an operation of its own
	o.RunOp(&attempt, func(op *Operation) {
		isNotFound := op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_NOT_FOUND
		switch {
		case isNotFound && how.Verb == RemoveNode && o.hasNode(name): // a delayed request has added the node meanwhile
			o.RunAfter(time.Second, func() { o.RemoveBy(how, tries, then) })
		case op.succeeded() || isNotFound:
			o.w.CountEvent("Removed")
			o.whenGone(name, id, func() { then(true) })
		case tries <= 1 && !op.Unknown:
			then(false)
		case how.Verb == RemoveLostNode:
			retry()
		default:
			o.purgeNode(name, retry)
		}
	})
}

// hasNode reports whether the cluster has a node with a name.
func (o *Operator) hasNode(name string) bool {
	return !o.w.IsRemoved(name) && o.w.Newest.NodeByName(name) != nil
}

// whenGone calls then once a remaining server shows the removal. Until then, the quorum may still
// need the removed server.
func (o *Operator) whenGone(name string, id uint64, then func()) {
	successor := o.w.Newest.NodeByName(name)
	isNameTaken := id != 0 && successor != nil && successor.Id != id
	if o.w.IsRemoved(name) || isNameTaken {
		then()
		return
	}
	o.RunAfter(time.Second, func() { o.whenGone(name, id, then) })
}

// purgeNode deletes the VMs and volumes of a node, apart from those that are being deleted already.
func (o *Operator) purgeNode(name string, then func()) {
	var deletions []*Operation
	if node := o.w.Newest.NodeByName(name); node != nil {
		for _, vm := range o.w.Newest.VMsOn(node.Id) {
			if !o.w.Newest.VMs[vm].Deleting {
				deletions = append(deletions, &Operation{Verb: Delete, Name: vm})
			}
		}
		for _, volume := range o.w.Newest.VolumesOn(node.Id) {
			if !o.w.Newest.Volumes[volume].IsDeleting() {
				deletions = append(deletions, &Operation{Verb: DeleteVolume, Name: volume})
			}
		}
	}
	o.runInOrder(deletions, then)
}

// runInOrder runs each operation once, whatever its result.
func (o *Operator) runInOrder(ops []*Operation, then func()) {
	if len(ops) == 0 {
		then()
		return
	}
	o.RunOp(ops[0], func(*Operation) { o.runInOrder(ops[1:], then) })
}

// confirmRefusedBoots confirms, every 5 s, the reboots of hosts that get no lease without a
// confirmation.
func (p *Pool) confirmRefusedBoots() {
	w := p.w
	for _, m := range w.Machines {
		isDue := p.operators[m].awaitsRebootConfirmation() && p.needsConfirmation(m.ID)
		if isDue && p.ConfirmReboot(m) {
			w.CountEvent("ConfirmedReboot")
		}
	}
	w.RunLater(cleanupInterval, p.confirmRefusedBoots)
}

// needsConfirmation reports whether an operator confirms that a node is off. A frugal one does so only if the node
// has a VM that no lease ends, or is a known clone (docs/spec/cluster.md). If the cluster waits for any other confirmation,
// it does not converge.
func (p *Pool) needsConfirmation(id uint64) bool {
	if !p.Workload.Frugal {
		return true
	}

	node := p.w.Newest.Nodes[id]
	host := node.GetHost()
	isClone := len(host.GetRefusedMachineIds()) > 0 && member.HasEvent(node, vocab.EventHostCloned, host.RefusedBoot)
	if isClone {
		return true
	}

	isContained := host.GetFacts().GetHoldsForks()
	return slices.ContainsFunc(world.SortedValues(p.w.Newest.VMs), func(vm *logv1.VM) bool {
		placement := record.PlacementOn(vm, id)
		if placement == nil {
			return false
		}
		mayOutliveLease := !isContained && vm.Spec.GetBoot() == nil
		return placement.Lease == logv1.LeaseClass_LEASE_CLASS_NONE || mayOutliveLease
	})
}

// ConfirmReboot starts a confirmation if the boot that owns the host's epoch has ended, and reports
// whether it did.
func (p *Pool) ConfirmReboot(m *world.Machine) bool {
	o := p.operators[m]
	if !o.hasOwningBootEnded() {
		return false
	}
	return o.StartTask(func() { o.ConfirmOff(m.ID, o.EndTask) })
}

// hasOwningBootEnded reports whether the boot that owns the host's epoch has certainly ended.
func (o *Operator) hasOwningBootEnded() bool {
	m := o.m
	host := o.w.Newest.Nodes[m.ID].GetHost()
	if !m.IsMember || host.GetEpoch() == 0 {
		return false
	}

	// Of two machines with one identity, the other may own the epoch.
	hasClone := slices.ContainsFunc(o.w.Machines, func(other *world.Machine) bool { return other.CloneOf == m })
	if m.CloneOf != nil || hasClone {
		return false
	}

	return !m.On || host.BootId != m.BootID
}

// awaitsRebootConfirmation reports whether the machine gets no lease until its operator confirms the reboot.
func (o *Operator) awaitsRebootConfirmation() bool {
	node := o.w.Newest.Nodes[o.m.ID]
	if node.GetHost().GetRefusedBoot() == "" {
		return false
	}

	// The last refusal may be that of a late heartbeat from an earlier boot, so the events decide.
	return member.HasEvent(node, vocab.EventHostRefused, o.m.BootID) && o.hasOwningBootEnded()
}
