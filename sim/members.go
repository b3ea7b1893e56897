package sim

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file simulates membership changes. Each machine has a keeper: an operator who adds, removes
// or replaces it through the API, one chore at a time.
//
// A keeper may be slow, and its requests may get late responses or none. A keeper never wipes so
// many voters that acknowledged writes are lost (see mayLose). A machine that has lost its disk
// always returns under a new id.

// keeper is the operator of one machine.
type keeper struct {
	*client
	m             *Machine
	removesServer bool
}

// startChore schedules a chore, or returns false if the keeper is busy.
func (k *keeper) startChore(begin func()) bool {
	if k.m.busy {
		return false
	}
	k.m.busy = true
	k.pool.chores++
	k.runAfter(0, begin)
	return true
}

func (k *keeper) endChore() {
	k.m.busy, k.removesServer = false, false
	k.pool.chores--
}

func (k *keeper) runAfter(d time.Duration, f func()) {
	k.m.runLater(int64(d), f)
}

func (k *keeper) runOp(op *Operation, then func(*Operation)) {
	k.beginOp(op, func(op *Operation) {
		k.runAfter(time.Duration(uniformDelay(k.rand, 10*time.Millisecond, 2*time.Second)), func() { then(op) })
	})
}

// joinFresh adds the machine to the cluster under an unused name, and starts its daemon.
func (k *keeper) joinFresh() {
	m := k.m
	name := m.Name
	if m.namesUsed++; m.namesUsed > 1 {
		name = fmt.Sprintf("%s-%d", m.Name, m.namesUsed)
	}
	k.joinAs(name)
}

// joinAs adds the machine to the cluster under a name, and starts its daemon.
func (k *keeper) joinAs(name string) {
	if k.mix.Intruders {
		k.invite(func(invitation string) { k.joinWith(name, invitation) })
	} else {
		k.joinWith(name, "")
	}
}

func (k *keeper) joinWith(name, invitation string) {
	m := k.m
	k.runOp(&Operation{Verb: AddMember, Name: name, machine: m, invitation: invitation, anyName: k.rand.IntN(2) == 0}, func(op *Operation) {
		switch {
		case !op.Unknown && op.Error == nil:
			m.nodeName = op.Node.GetName()
			if err := m.joinCluster(op.Node, k.w.serverList()); err != nil {
				k.w.failRun("an admitted node can join", "%v", err)
			}
			k.w.countEvent("Joined")
			k.pool.secrets.spent = invitation
			k.endChore()
		case op.Unknown: // the node may have been added, with an unknown id
			k.removeNode(name, 1<<30, func(bool) { k.runAfter(time.Second, k.joinFresh) })
		default:
			k.endChore()
		}
	})
}

// removeNode removes a node in at most tries attempts, and deletes its VMs and volumes between them.
func (k *keeper) removeNode(name string, tries int, then func(removed bool)) {
	k.removeBy(&Operation{Verb: RemoveMember, Name: name}, tries, then)
}

// removeAsLost removes a node as lost whose machine is off and never returns as that node. The
// keeper confirms that the machine is off, at once or afterwards.
func (k *keeper) removeAsLost(name string, then func()) {
	node := k.w.newest.nodeByName(name).GetId()
	k.removeBy(&Operation{Verb: LoseMember, Name: name, off: k.rand.IntN(2) == 0}, 1<<30, func(bool) { k.confirmOff(node, then) })
}

// confirmOff confirms that the machine of a node was off, until that is accepted, or the
// node is in another epoch or gone.
func (k *keeper) confirmOff(node uint64, then func()) {
	k.confirmEpoch(node, k.w.newest.nodes[node].GetHost().GetEpoch(), then)
}

func (k *keeper) confirmEpoch(node, epoch uint64, then func()) {
	n := k.w.newest.nodes[node]
	if h := n.GetHost(); h.GetEpoch() != epoch || epoch == 0 || h.Off || h.EpochState == logv1.EpochState_EPOCH_STATE_OFF {
		then()
		return
	}
	k.runOp(&Operation{Verb: ConfirmOff, Name: n.Name, epoch: epoch}, func(op *Operation) {
		k.w.countEvent("ConfirmedOff")
		k.runAfter(time.Second, func() { k.confirmEpoch(node, epoch, then) })
	})
}

func (k *keeper) removeBy(how *Operation, tries int, then func(removed bool)) {
	op := *how // each try is an operation of its own
	name := how.Name
	k.runOp(&op, func(op *Operation) {
		code := op.Error.GetCode()
		switch {
		case !op.Unknown && (op.Error == nil || code == logv1.ErrorCode_ERROR_CODE_NOT_FOUND):
			k.w.countEvent("Removed")
			k.whenGone(name, func() { then(true) })
		case tries <= 1 && !op.Unknown:
			then(false)
		case how.Verb == LoseMember:
			k.runAfter(3*time.Second, func() { k.removeBy(how, tries-1, then) })
		default:
			k.purgeNode(name, func() {
				k.runAfter(3*time.Second, func() { k.removeBy(how, tries-1, then) })
			})
		}
	})
}

// whenGone calls then once a remaining server shows the removal. Until then, the quorum may still
// need the removed server.
func (k *keeper) whenGone(name string, then func()) {
	if k.w.isRemoved(name) {
		then()
		return
	}
	k.runAfter(time.Second, func() { k.whenGone(name, then) })
}

// purgeNode deletes the VMs and volumes of a node.
func (k *keeper) purgeNode(name string, then func()) {
	var names, volumes []string
	if node := k.w.newest.nodeByName(name); node != nil {
		names, volumes = k.w.newest.vmsOn(node.Id), k.w.newest.volumesOn(node.Id)
	}
	var next func()
	next = func() {
		if len(names)+len(volumes) == 0 {
			then()
			return
		}
		if len(names) == 0 {
			op := &Operation{Verb: DropVolume, Name: volumes[0]}
			volumes = volumes[1:]
			k.runOp(op, func(*Operation) { next() })
			return
		}
		op := &Operation{Verb: Delete, Name: names[0]}
		names = names[1:]
		k.runOp(op, func(*Operation) { next() })
	}
	next()
}

// confirmRefusedBoots confirms, every 5 s, the reboots of hosts that get no lease without a
// confirmation.
func (p *Pool) confirmRefusedBoots() {
	w := p.w
	for _, m := range w.machines {
		if h := w.newest.nodes[m.id].GetHost(); h.GetRefusedBoot() != "" && h.RefusedBoot == m.bootID && p.confirmReboot(m) {
			w.countEvent("ConfirmedReboot")
		}
	}
	w.runLater(int64(5*time.Second), p.confirmRefusedBoots)
}

// confirmReboot starts a confirmation if the boot that owns the host's epoch has ended, and reports
// whether it did.
func (p *Pool) confirmReboot(m *Machine) bool {
	w := p.w
	h := w.newest.nodes[m.id].GetHost()
	copied := slices.ContainsFunc(w.machines, func(c *Machine) bool { return c.cloneOf == m })
	if !m.member || m.cloneOf != nil || copied || h.GetEpoch() == 0 || m.on && h.BootId == m.bootID {
		return false
	}
	k := p.keepers[m]
	return k.startChore(func() { k.confirmOff(m.id, k.endChore) })
}
