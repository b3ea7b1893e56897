package sim

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Confirmed makes a keeper confirm that a machine is off or has rebooted. The search for such a
// machine begins at Node.
type Confirmed struct{ Node N }

func (Confirmed) drawRandom(d dice) Fault { return Confirmed{d.drawNode()} }

func (f Confirmed) injectInto(w *target) bool {
	for i := range w.machines {
		if w.clients.confirmReboot(w.machines[(int(f.Node)-1+i)%len(w.machines)]) {
			return true
		}
	}
	return false
}

// mayLose reports whether the cluster must survive the loss of this machine's disk now. For a
// server, that requires at least three voters and no other change of servers.
func (w *target) mayLose(m *Machine) bool {
	newest := &w.newest
	if !m.member || m.busy || newest.nodes[m.id] == nil {
		return false
	}
	if !m.Server {
		return true
	}
	return w.serversStable() && len(newest.meta.Voters) >= 3
}

// mayRemove reports whether a machine may be removed now. Servers leave one at a time, or only a
// failed one might remain.
func (w *target) mayRemove(m *Machine) bool {
	for _, o := range w.machines {
		if m.Server && w.clients.keeperOf(o).removesServer {
			return false
		}
	}
	return !m.busy
}

// Join lets a machine that is in no cluster join.
type Join struct{ Node N }

func (Join) drawRandom(d dice) Fault { return Join{d.drawNode()} }

func (f Join) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.member {
		return false
	}
	return w.clients.keeperOf(m).startChore(func() {
		m.powerOn()
		w.clients.keeperOf(m).joinFresh()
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

func (f Leave) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.member || !w.mayRemove(m) {
		return false
	}
	k, name, tries := w.clients.keeperOf(m), m.nodeName, 1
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

func (f Replace) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}
	k, name := w.clients.keeperOf(m), m.nodeName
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

func (f Namesake) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}
	k, name, id := w.clients.keeperOf(m), m.nodeName, m.id
	k.removesServer = m.Server
	Isolate{f.Node, f.After + time.Minute}.injectInto(w)
	spare := w.idleHost(f.Node, false)
	if spare != nil && !w.clients.keeperOf(spare).startChore(func() {}) {
		spare = nil
	}
	return k.startChore(func() {
		k.removeBy(&Operation{Verb: LoseMember, Name: name}, 10, func(removed bool) {
			if !removed { // it responds again
				k.endChore()
				if spare != nil {
					w.clients.keeperOf(spare).endChore()
				}
				return
			}
			w.countEvent("LostAlive")
			if spare != nil {
				spare.powerOn()
				w.clients.keeperOf(spare).joinAs(name)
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

func (f Evict) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}
	k, id := w.clients.keeperOf(m), m.id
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

func (f Corrupt) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.daemon == nil || !w.mayLose(m) {
		return false
	}
	k, name := w.clients.keeperOf(m), m.nodeName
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

func (f Cordoned) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.member {
		return false
	}
	k, name := w.clients.keeperOf(m), m.nodeName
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

func (f Drained) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.member || !m.Host {
		return false
	}
	k, name := w.clients.keeperOf(m), m.nodeName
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
