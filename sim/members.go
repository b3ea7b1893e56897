package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/tidwall/btree"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Machines come and go: what the people do who own them. Each machine has a
// keeper, a client that insists and does one chore at a time, through the API as
// anybody would: adds it, removes it, gives its VMs up when it is lost for good.
//
// A keeper may be slow, and its orders may be answered late or never. It may not
// take the disks of so many voters that nobody is left who knows what was
// acknowledged (see mayLose), and it does not start a node again whose identity
// has lost its memory: such a machine comes back under a new id.

func init() {
	register(Join{}, Leave{}, Replace{}, Namesake{}, Confirmed{}, Corrupt{}, Cordoned{}, Drained{})
}

// keeper is who looks after one machine.
type keeper struct {
	*client
	m     *Machine
	busy  bool
	takes bool // a server away
}

// start begins a chore, if there is none under way.
func (k *keeper) start(begin func()) bool {
	if k.busy {
		return false
	}
	k.busy = true
	k.w.chores++
	k.after(0, begin)
	return true
}

func (k *keeper) done() {
	k.busy, k.takes = false, false
	k.w.chores--
}

func (k *keeper) after(d time.Duration, f func()) {
	k.w.push(event{at: k.w.now + int64(d), kind: evChore, m: k.m, ref: f})
}

func (k *keeper) ask(op *Operation, then func(*Operation)) {
	k.begin(op, func(op *Operation) {
		k.after(time.Duration(between(k.rand, 10*time.Millisecond, 2*time.Second)), func() { then(op) })
	})
}

// join has the machine admitted under a name that was never used, and starts it.
func (k *keeper) join() {
	m := k.m
	name := m.Name
	if m.named++; m.named > 1 {
		name = fmt.Sprintf("%s-%d", m.Name, m.named)
	}
	k.joinAs(name)
}

// joinAs has the machine admitted under a name, and starts it.
func (k *keeper) joinAs(name string) {
	if k.w.mix.Intruders {
		k.invite(func(invitation string) { k.joinWith(name, invitation) })
	} else {
		k.joinWith(name, "")
	}
}

func (k *keeper) joinWith(name, invitation string) {
	m := k.m
	k.ask(&Operation{Verb: AddMember, Name: name, machine: m, invitation: invitation, anyName: k.rand.IntN(2) == 0}, func(op *Operation) {
		switch {
		case !op.Unknown && op.Error == nil:
			m.called = op.Node.GetName()
			if err := m.join(op.Node, k.w.servers()); err != nil {
				k.w.fail("an admitted node can join", "%v", err)
			}
			k.w.fired("Joined")
			k.w.access.spent = invitation
			k.done()
		case op.Unknown: // it may have been admitted: nobody can tell what its id is
			k.remove(name, 1<<30, func(bool) { k.after(time.Second, k.join) })
		default:
			k.done()
		}
	})
}

// remove takes a name out of the cluster. When VMs are in the way it gives them
// up, unless tries have been used up.
func (k *keeper) remove(name string, tries int, then func(removed bool)) {
	k.removeBy(&Operation{Verb: RemoveMember, Name: name}, tries, then)
}

// lose removes a node as lost whose machine is off and never returns as that node. The
// keeper confirms that the machine is off, at once or afterwards.
func (k *keeper) lose(name string, then func()) {
	node := k.w.judges.newest.node(name).GetId()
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
	k.ask(&Operation{Verb: ConfirmOff, Name: n.Name, epoch: epoch}, func(op *Operation) {
		k.w.fired("ConfirmedOff")
		k.after(time.Second, func() { k.confirmEpoch(node, epoch, then) })
	})
}

// Confirmed has a keeper confirm that a machine is off, or has rebooted: that one, or the next.
type Confirmed struct{ Node N }

func (Confirmed) draw(d dice) Fault { return Confirmed{d.node()} }

func (f Confirmed) strike(w *World) bool {
	for i := range w.machines { // the next one that is off, or has rebooted
		if w.confirmsReboot(w.machines[(int(f.Node)-1+i)%len(w.machines)]) {
			return true
		}
	}
	return false
}

// confirmsRefused has the keepers look after hosts that get no lease until somebody confirms that
// their machines have rebooted.
func (w *World) confirmsRefused() {
	for _, m := range w.machines {
		if h := w.judges.newest.nodes[m.id].GetHost(); h.GetRefusedBoot() != "" && h.RefusedBoot == m.bootID && w.confirmsReboot(m) {
			w.fired("ConfirmedReboot")
		}
	}
	w.later(int64(5*time.Second), w.confirmsRefused)
}

// confirmsReboot has a keeper confirm that the boot which has the epoch of a machine's host is
// over, if it is.
func (w *World) confirmsReboot(m *Machine) bool {
	h := w.judges.newest.nodes[m.id].GetHost()
	copied := slices.ContainsFunc(w.machines, func(c *Machine) bool { return c.clones == m })
	if !m.member || m.clones != nil || copied || h.GetEpoch() == 0 || m.on && h.BootId == m.bootID {
		return false
	}
	return m.keeper.start(func() { m.keeper.confirmOff(m.id, m.keeper.done) })
}

func (k *keeper) removeBy(how *Operation, tries int, then func(removed bool)) {
	op := *how // each try is an operation of its own
	name := how.Name
	k.ask(&op, func(op *Operation) {
		code := op.Error.GetCode()
		switch {
		case !op.Unknown && (op.Error == nil || code == logv1.ErrorCode_ERROR_CODE_NOT_FOUND):
			k.w.fired("Removed")
			k.whenGone(name, func() { then(true) })
		case tries <= 1 && !op.Unknown:
			then(false)
		case how.Verb == LoseMember:
			k.after(3*time.Second, func() { k.removeBy(how, tries-1, then) })
		default:
			k.giveUp(name, func() {
				k.after(3*time.Second, func() { k.removeBy(how, tries-1, then) })
			})
		}
	})
}

// whenGone waits until the cluster does without a node: a server that is removed
// is needed until those who remain have agreed, and one of them shows that.
func (k *keeper) whenGone(name string, then func()) {
	if k.w.gone(name) {
		then()
		return
	}
	k.after(time.Second, func() { k.whenGone(name, then) })
}

// gone says that one of those who remain shows no node of that name.
func (w *World) gone(name string) bool {
	return slices.ContainsFunc(w.machines, func(m *Machine) bool {
		return m.daemon != nil && m.Server && m.member && m.called != name && m.daemon.node.View().NodeByName(name) == nil
	})
}

// giveUp deletes what is placed on a node, and its volumes.
func (k *keeper) giveUp(name string, then func()) {
	var names, volumes []string
	if node := k.w.judges.newest.node(name); node != nil {
		names, volumes = k.w.judges.newest.placed(node.Id), k.w.judges.newest.volumesOn(node.Id)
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
			k.ask(op, func(*Operation) { next() })
			return
		}
		op := &Operation{Verb: Delete, Name: names[0]}
		names = names[1:]
		k.ask(op, func(*Operation) { next() })
	}
	next()
}

// wipe leaves the machine as it was bought.
func (m *Machine) wipe() {
	m.stopDaemon(true)
	m.w.say(m, "disk is empty")
	m.setDisk(newDisk(m.disk.rand))
	m.dirs, m.nix, m.volumes, m.saved = btree.NewMap[string, *vmDir](0), newNixStore(), map[string]*simVolume{}, map[string]*savedVM{}
	m.left = nil
	clear(m.booted)
	m.member, m.id = false, 0
}

// mayLose says whether the cluster is promised to survive that this machine's
// disk is lost, as things stand: one voter of three or more, while no other is
// coming, going or lost.
func (w *World) mayLose(m *Machine) bool {
	newest := &w.judges.newest
	if !m.member || m.keeper.busy || newest.nodes[m.id] == nil {
		return false
	}
	if !m.Server {
		return true
	}
	return w.settled() && len(newest.meta.Voters) >= 3
}

// settled says that no server is coming, going or lost.
func (w *World) settled() bool {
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

// mayTake says that a machine may be taken out: of servers, one at a time. Who
// removes the healthy ones before the dead one is left with that.
func (w *World) mayTake(m *Machine) bool {
	for _, o := range w.machines {
		if m.Server && o.keeper.takes {
			return false
		}
	}
	return !m.keeper.busy
}

// Join lets a machine that is in no cluster join.
type Join struct{ Node N }

func (Join) draw(d dice) Fault { return Join{d.node()} }

func (f Join) strike(w *World) bool {
	m := w.node(f.Node)
	if m == nil || m.member {
		return false
	}
	return m.keeper.start(func() {
		m.boot()
		m.keeper.join()
	})
}

// Leave takes a machine out of the cluster in good order: it gets no new VM, its
// VMs are deleted if Purge is 1, and once it was removed its daemon is left
// running for a while, with nobody to talk to.
type Leave struct {
	Node  N
	Purge int
	After time.Duration
}

func (Leave) draw(d dice) Fault { return Leave{d.node(), d.IntN(2), d.time()} }

func (f Leave) strike(w *World) bool {
	m := w.node(f.Node)
	if m == nil || !m.member || !w.mayTake(m) {
		return false
	}
	k, name, tries := m.keeper, m.called, 1
	k.takes = m.Server
	if f.Purge != 0 {
		tries = 10
	}
	return k.start(func() {
		k.ask(&Operation{Verb: Cordon, Name: name}, func(*Operation) {
			k.remove(name, tries, func(removed bool) {
				if !removed {
					k.ask(&Operation{Verb: Uncordon, Name: name}, func(*Operation) { k.done() })
					return
				}
				k.after(f.After, func() {
					m.wipe()
					k.done()
				})
			})
		})
	})
}

// Replace takes a machine's disk away, and its power meanwhile: the node of that
// disk is removed, and the machine comes back After that under a new id.
type Replace struct {
	Node  N
	After time.Duration
}

func (Replace) draw(d dice) Fault { return Replace{d.node(), d.time()} }

func (f Replace) strike(w *World) bool {
	m := w.node(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}
	k, name := m.keeper, m.called
	k.takes = m.Server
	m.powerOff()
	m.wipe()
	return k.start(func() {
		k.lose(name, func() {
			k.after(f.After, func() {
				m.boot()
				k.join()
			})
		})
	})
}

// Namesake has a machine replaced by another with its name, while it may be on: the machine
// is cut off from all others, keeps its VMs running, and is removed as lost. A spare
// machine takes its name at once. Without a spare, the machine itself does After that, with an
// empty disk. Only the leases may decide when its VMs start elsewhere.
type Namesake struct {
	Node  N
	After time.Duration
}

func (Namesake) draw(d dice) Fault { return Namesake{d.node(), d.time()} }

func (f Namesake) strike(w *World) bool {
	m := w.node(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}
	k, name, id := m.keeper, m.called, m.id
	k.takes = m.Server
	Isolate{f.Node, f.After + time.Minute}.strike(w)
	spare := w.idle(f.Node, false)
	if spare != nil && !spare.keeper.start(func() {}) {
		spare = nil
	}
	return k.start(func() {
		k.removeBy(&Operation{Verb: LoseMember, Name: name}, 10, func(removed bool) {
			if !removed { // it responds again
				k.done()
				if spare != nil {
					spare.keeper.done()
				}
				return
			}
			w.fired("LostAlive")
			if spare != nil {
				spare.boot()
				spare.keeper.joinAs(name)
			}
			k.after(f.After, func() {
				m.powerOff()
				m.wipe()
				m.boot()
				k.confirmOff(id, func() {
					if spare != nil {
						k.join()
					} else {
						k.joinAs(name)
					}
				})
			})
		})
	})
}

// Corrupt spoils a disk and kills its daemon. The next one finds that it cannot
// be used; the VMs run on meanwhile. The node is removed, in good order or, when
// that takes too long, as lost; and the machine comes back under a new id.
type Corrupt struct{ Node N }

func (Corrupt) draw(d dice) Fault { return Corrupt{d.node()} }

func (f Corrupt) strike(w *World) bool {
	m := w.node(f.Node)
	if m == nil || m.daemon == nil || !w.mayLose(m) {
		return false
	}
	k, name := m.keeper, m.called
	k.takes = m.Server
	m.disk.corrupt = true
	m.stopDaemon(true)
	m.restartDaemon(int64(time.Second))
	return k.start(func() {
		k.after(5*time.Second, func() {
			k.remove(name, 30, func(removed bool) {
				if removed {
					m.wipe()
					k.join()
					return
				}
				m.powerOff()
				m.wipe()
				k.lose(name, func() {
					m.boot()
					k.join()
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

func (Cordoned) draw(d dice) Fault { return Cordoned{d.node(), d.time()} }

func (f Cordoned) strike(w *World) bool {
	m := w.node(f.Node)
	if m == nil || !m.member {
		return false
	}
	k, name := m.keeper, m.called
	return k.start(func() {
		k.ask(&Operation{Verb: Cordon, Name: name}, func(*Operation) {
			k.after(f.For, func() {
				k.ask(&Operation{Verb: Uncordon, Name: name}, func(*Operation) { k.done() })
			})
		})
	})
}

// Drained empties a machine, Parallel VMs at a time; what waits for it is stopped
// there if Local is 1. For 0 it stays so, else it is restored after a while.
type Drained struct {
	Node            N
	Parallel, Local int
	For             time.Duration
}

func (Drained) draw(d dice) Fault {
	f := Drained{d.node(), 1 + d.IntN(3), d.IntN(2), d.time()}
	if d.IntN(4) == 0 {
		f.For = 0
	}
	return f
}

func (f Drained) strike(w *World) bool {
	m := w.node(f.Node)
	if m == nil || !m.member || !m.Host {
		return false
	}
	k, name := m.keeper, m.called
	return k.start(func() {
		op := &logv1.DrainOp{Name: name, Parallel: uint32(f.Parallel), StopLocal: f.Local == 1}
		k.ask(&Operation{Verb: Drain, Name: name, drain: op}, func(*Operation) {
			if f.For == 0 {
				k.done()
				return
			}
			k.after(f.For, func() {
				k.ask(&Operation{Verb: Restore, Name: name}, func(*Operation) { k.done() })
			})
		})
	})
}
