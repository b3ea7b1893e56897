package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/tidwall/btree"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file simulates membership changes. Each machine has a keeper: an operator who adds, removes
// or replaces it through the API, one chore at a time.
//
// A keeper may be slow, and its requests may get late responses or none. A keeper never wipes so
// many voters that acknowledged writes are lost (see mayLose). A machine that has lost its disk
// always returns under a new id.

func init() {
	registerFaults(Join{}, Leave{}, Replace{}, Namesake{}, Evict{}, Confirmed{}, Corrupt{}, Cordoned{}, Drained{})
}

// keeper is the operator of one machine.
type keeper struct {
	*client
	m             *Machine
	busy          bool
	removesServer bool
}

// startChore schedules a chore, or returns false if the keeper is busy.
func (k *keeper) startChore(begin func()) bool {
	if k.busy {
		return false
	}
	k.busy = true
	k.w.chores++
	k.runAfter(0, begin)
	return true
}

func (k *keeper) endChore() {
	k.busy, k.removesServer = false, false
	k.w.chores--
}

func (k *keeper) runAfter(d time.Duration, f func()) {
	k.w.push(event{at: k.w.now + int64(d), kind: evChore, m: k.m, ref: f})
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
	if k.w.mix.Intruders {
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
			k.w.access.spent = invitation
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
	node := k.w.judges.newest.nodeByName(name).GetId()
	k.removeBy(&Operation{Verb: LoseMember, Name: name, off: k.rand.IntN(2) == 0}, 1<<30, func(bool) { k.confirmOff(node, then) })
}

// confirmOff confirms that the machine of a node was off, until that is accepted, or the
// node is in another epoch or gone.
func (k *keeper) confirmOff(node uint64, then func()) {
	k.confirmEpoch(node, k.w.judges.newest.nodes[node].GetHost().GetEpoch(), then)
}

func (k *keeper) confirmEpoch(node, epoch uint64, then func()) {
	n := k.w.judges.newest.nodes[node]
	if h := n.GetHost(); h.GetEpoch() != epoch || epoch == 0 || h.Off || h.EpochState == logv1.EpochState_EPOCH_STATE_OFF {
		then()
		return
	}
	k.runOp(&Operation{Verb: ConfirmOff, Name: n.Name, epoch: epoch}, func(op *Operation) {
		k.w.countEvent("ConfirmedOff")
		k.runAfter(time.Second, func() { k.confirmEpoch(node, epoch, then) })
	})
}

// Confirmed makes a keeper confirm that a machine is off or has rebooted. The search for such a
// machine begins at Node.
type Confirmed struct{ Node N }

func (Confirmed) drawRandom(d dice) Fault { return Confirmed{d.drawNode()} }

func (f Confirmed) injectInto(w *World) bool {
	for i := range w.machines {
		if w.confirmReboot(w.machines[(int(f.Node)-1+i)%len(w.machines)]) {
			return true
		}
	}
	return false
}

// confirmRefusedBoots confirms, every 5 s, the reboots of hosts that get no lease without a
// confirmation.
func (w *World) confirmRefusedBoots() {
	for _, m := range w.machines {
		if h := w.judges.newest.nodes[m.id].GetHost(); h.GetRefusedBoot() != "" && h.RefusedBoot == m.bootID && w.confirmReboot(m) {
			w.countEvent("ConfirmedReboot")
		}
	}
	w.runLater(int64(5*time.Second), w.confirmRefusedBoots)
}

// confirmReboot starts a confirmation if the boot that owns the host's epoch has ended, and reports
// whether it did.
func (w *World) confirmReboot(m *Machine) bool {
	h := w.judges.newest.nodes[m.id].GetHost()
	copied := slices.ContainsFunc(w.machines, func(c *Machine) bool { return c.cloneOf == m })
	if !m.member || m.cloneOf != nil || copied || h.GetEpoch() == 0 || m.on && h.BootId == m.bootID {
		return false
	}
	return m.keeper.startChore(func() { m.keeper.confirmOff(m.id, m.keeper.endChore) })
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

// isRemoved reports whether another server's state has no node of that name.
func (w *World) isRemoved(name string) bool {
	return slices.ContainsFunc(w.machines, func(m *Machine) bool {
		return m.daemon != nil && m.Server && m.member && m.nodeName != name && m.daemon.node.View().NodeByName(name) == nil
	})
}

// purgeNode deletes the VMs and volumes of a node.
func (k *keeper) purgeNode(name string, then func()) {
	var names, volumes []string
	if node := k.w.judges.newest.nodeByName(name); node != nil {
		names, volumes = k.w.judges.newest.vmsOn(node.Id), k.w.judges.newest.volumesOn(node.Id)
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

// wipeDisk stops the daemon, and erases the machine's identity and files.
func (m *Machine) wipeDisk() {
	m.stopDaemon(true)
	m.w.traceText(m, "disk is empty")
	for _, dir := range m.dirs.Values() {
		m.w.judges.disks.onLoss(m, dir, sortedValues(dir.disks)...)
	}
	m.setDisk(newDisk(m.disk.rand))
	m.dirs, m.nix, m.volumes, m.snapshots = btree.NewMap[string, *vmDir](0), newNixStore(), map[string]*simVolume{}, map[string]*savedVM{}
	m.leftDisks = nil
	clear(m.savedBoots)
	m.member, m.id = false, 0
}

// mayLose reports whether the cluster must survive the loss of this machine's disk now. For a
// server, that requires at least three voters and no other change of servers.
func (w *World) mayLose(m *Machine) bool {
	newest := &w.judges.newest
	if !m.member || m.keeper.busy || newest.nodes[m.id] == nil {
		return false
	}
	if !m.Server {
		return true
	}
	return w.serversStable() && len(newest.meta.Voters) >= 3
}

// serversStable reports whether no server is joining, leaving or lost.
func (w *World) serversStable() bool {
	for _, o := range w.machines {
		if o.Server && o.keeper.busy {
			return false
		}
	}
	for _, n := range w.judges.newest.nodes {
		if n.Server != logv1.ServerState_SERVER_STATE_VOTER && n.Server != logv1.ServerState_SERVER_STATE_UNSPECIFIED {
			return false
		}
	}
	return true
}

// mayRemove reports whether a machine may be removed now. Servers leave one at a time, or only a
// failed one might remain.
func (w *World) mayRemove(m *Machine) bool {
	for _, o := range w.machines {
		if m.Server && o.keeper.removesServer {
			return false
		}
	}
	return !m.keeper.busy
}

// Join lets a machine that is in no cluster join.
type Join struct{ Node N }

func (Join) drawRandom(d dice) Fault { return Join{d.drawNode()} }

func (f Join) injectInto(w *World) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.member {
		return false
	}
	return m.keeper.startChore(func() {
		m.powerOn()
		m.keeper.joinFresh()
	})
}

// Leave cordons and removes a node, and deletes its VMs if Purge is 1. The removed daemon keeps
// running for After, and the machine is then wiped.
type Leave struct {
	Node  N
	Purge int
	After time.Duration
}

func (Leave) drawRandom(d dice) Fault { return Leave{d.drawNode(), d.IntN(2), d.drawDuration()} }

func (f Leave) injectInto(w *World) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.member || !w.mayRemove(m) {
		return false
	}
	k, name, tries := m.keeper, m.nodeName, 1
	k.removesServer = m.Server
	if f.Purge != 0 {
		tries = 10
	}
	return k.startChore(func() {
		k.runOp(&Operation{Verb: Cordon, Name: name}, func(*Operation) {
			k.removeNode(name, tries, func(removed bool) {
				if !removed {
					k.runOp(&Operation{Verb: Uncordon, Name: name}, func(*Operation) { k.endChore() })
					return
				}
				k.runAfter(f.After, func() {
					m.wipeDisk()
					k.endChore()
				})
			})
		})
	})
}

// Replace switches a machine off, wipes it, and removes its node as lost. The machine returns later
// under a new id.
type Replace struct {
	Node  N
	After time.Duration
}

func (Replace) drawRandom(d dice) Fault { return Replace{d.drawNode(), d.drawDuration()} }

func (f Replace) injectInto(w *World) bool {
	m := w.machineAt(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}
	k, name := m.keeper, m.nodeName
	k.removesServer = m.Server
	m.powerOff()
	m.wipeDisk()
	return k.startChore(func() {
		k.removeAsLost(name, func() {
			k.runAfter(f.After, func() {
				m.powerOn()
				k.joinFresh()
			})
		})
	})
}

// Namesake reuses the name of a node that may still be running. The machine is partitioned, keeps
// its VMs, and is removed as lost. A spare takes its name at once. Without a spare, the wiped
// machine does so later. Only the leases may decide when its VMs start elsewhere.
type Namesake struct {
	Node  N
	After time.Duration
}

func (Namesake) drawRandom(d dice) Fault { return Namesake{d.drawNode(), d.drawDuration()} }

func (f Namesake) injectInto(w *World) bool {
	m := w.machineAt(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}
	k, name, id := m.keeper, m.nodeName, m.id
	k.removesServer = m.Server
	Isolate{f.Node, f.After + time.Minute}.injectInto(w)
	spare := w.idleHost(f.Node, false)
	if spare != nil && !spare.keeper.startChore(func() {}) {
		spare = nil
	}
	return k.startChore(func() {
		k.removeBy(&Operation{Verb: LoseMember, Name: name}, 10, func(removed bool) {
			if !removed { // it responds again
				k.endChore()
				if spare != nil {
					spare.keeper.endChore()
				}
				return
			}
			w.countEvent("LostAlive")
			if spare != nil {
				spare.powerOn()
				spare.keeper.joinAs(name)
			}
			k.runAfter(f.After, func() {
				m.powerOff()
				m.wipeDisk()
				m.powerOn()
				k.confirmOff(id, func() {
					if spare != nil {
						k.joinFresh()
					} else {
						k.joinAs(name)
					}
				})
			})
		})
	})
}

// Evict removes a node that still responds and has VMs. With Deaf 1, the machine is cut off at the
// same time, so only its leases end its VMs. The machine is wiped after After, and joins again.
type Evict struct {
	Node  N
	Deaf  int
	After time.Duration
}

func (Evict) drawRandom(d dice) Fault { return Evict{d.drawNode(), d.IntN(2), d.drawDuration()} }

func (f Evict) injectInto(w *World) bool {
	m := w.machineAt(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}
	k, id := m.keeper, m.id
	k.removesServer = m.Server
	if f.Deaf == 1 {
		Isolate{f.Node, f.After + time.Minute}.injectInto(w)
	}
	return k.startChore(func() {
		k.removeBy(&Operation{Verb: LoseMember, Name: m.nodeName, evict: true}, 1<<30, func(bool) {
			k.runAfter(f.After, func() {
				m.powerOff()
				m.wipeDisk()
				m.powerOn()
				k.confirmOff(id, k.joinFresh)
			})
		})
	})
}

// Corrupt damages a disk and kills its daemon, which then can't start. The VMs keep running. The
// node is removed, as lost if that takes too long, and the machine returns under a new id.
type Corrupt struct{ Node N }

func (Corrupt) drawRandom(d dice) Fault { return Corrupt{d.drawNode()} }

func (f Corrupt) injectInto(w *World) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.daemon == nil || !w.mayLose(m) {
		return false
	}
	k, name := m.keeper, m.nodeName
	k.removesServer = m.Server
	m.disk.corrupt = true
	m.stopDaemon(true)
	m.restartDaemon(int64(time.Second))
	return k.startChore(func() {
		k.runAfter(5*time.Second, func() {
			k.removeNode(name, 30, func(removed bool) {
				if removed {
					m.wipeDisk()
					k.joinFresh()
					return
				}
				m.powerOff()
				m.wipeDisk()
				k.removeAsLost(name, func() {
					m.powerOn()
					k.joinFresh()
				})
			})
		})
	})
}

// Cordoned keeps new VMs away from a machine for a while.
type Cordoned struct {
	Node N
	For  time.Duration
}

func (Cordoned) drawRandom(d dice) Fault { return Cordoned{d.drawNode(), d.drawDuration()} }

func (f Cordoned) injectInto(w *World) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.member {
		return false
	}
	k, name := m.keeper, m.nodeName
	return k.startChore(func() {
		k.runOp(&Operation{Verb: Cordon, Name: name}, func(*Operation) {
			k.runAfter(f.For, func() {
				k.runOp(&Operation{Verb: Uncordon, Name: name}, func(*Operation) { k.endChore() })
			})
		})
	})
}

// Drained drains a host, Parallel VMs at a time. If Local is 1, VMs that can't move are stopped. The
// host is restored after For, unless that is 0.
type Drained struct {
	Node            N
	Parallel, Local int
	For             time.Duration
}

func (Drained) drawRandom(d dice) Fault {
	f := Drained{d.drawNode(), 1 + d.IntN(3), d.IntN(2), d.drawDuration()}
	if d.IntN(4) == 0 {
		f.For = 0
	}
	return f
}

func (f Drained) injectInto(w *World) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.member || !m.Host {
		return false
	}
	k, name := m.keeper, m.nodeName
	return k.startChore(func() {
		op := &logv1.DrainOp{Name: name, Parallel: uint32(f.Parallel), StopLocal: f.Local == 1}
		k.runOp(&Operation{Verb: Drain, Name: name, drain: op}, func(*Operation) {
			if f.For == 0 {
				k.endChore()
				return
			}
			k.runAfter(f.For, func() {
				k.runOp(&Operation{Verb: Restore, Name: name}, func(*Operation) { k.endChore() })
			})
		})
	})
}
