package fault

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// untilRemoved is a number of attempts that a removal never uses up.
const untilRemoved = 1 << 30

// Confirmed makes an operator confirm that a machine is off or has rebooted. The search for such a
// machine begins at Node.
type Confirmed struct{ Node world.Number }

func (Confirmed) draw(d drawer) Fault { return Confirmed{d.drawNode()} }

func (f Confirmed) inject(w *target) bool {
	for i := range w.Machines {
		m := w.Machines[(int(f.Node)-1+i)%len(w.Machines)]
		if w.clients.ConfirmReboot(m) {
			return true
		}
	}
	return false
}

// mayLose reports whether the cluster must survive the loss of this machine's disk now. For a
// server, that requires at least three voters and no other change of servers.
func (w *target) mayLose(m *world.Machine) bool {
	newest := &w.Newest
	if !m.IsMember || m.Busy || newest.Nodes[m.ID] == nil {
		return false
	}
	if !m.Server {
		return true
	}
	return w.ServersStable() && len(newest.Meta.Voters) >= 3
}

// mayRemove reports whether a machine may be removed now. Servers leave one at a time, or only a
// failed one might remain.
func (w *target) mayRemove(m *world.Machine) bool {
	for _, o := range w.Machines {
		if m.Server && w.clients.Operator(o).RemovesServer {
			return false
		}
	}
	return !m.Busy
}

// Join lets a machine that is in no cluster join.
type Join struct{ Node world.Number }

func (Join) draw(d drawer) Fault { return Join{d.drawNode()} }

func (f Join) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.IsMember {
		return false
	}
	return w.clients.Operator(m).StartTask(func() {
		m.PowerOn()
		w.clients.Operator(m).JoinFresh()
	})
}

// Leave cordons and removes a node, and deletes its VMs if Purge is 1. The removed daemon keeps
// running for After, and the machine is then wiped.
type Leave struct {
	Node  world.Number
	Purge int
	After time.Duration
}

func (Leave) draw(d drawer) Fault { return Leave{d.drawNode(), d.IntN(2), d.drawDuration()} }

func (f Leave) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !m.IsMember || !w.mayRemove(m) {
		return false
	}

	operator := w.clients.Operator(m)
	operator.RemovesServer = m.Server
	name := m.NodeName
	tries := 1
	if f.Purge != 0 {
		tries = 10 // the operator deletes VMs between the attempts
	}

	afterRemoval := func(removed bool) {
		if !removed {
			uncordonAndEnd(operator, name)
			return
		}
		operator.RunAfter(f.After, func() {
			m.WipeDisk()
			operator.EndTask()
		})
	}
	return operator.StartTask(func() {
		operator.RunOp(&client.Operation{Verb: client.Cordon, Name: name}, func(*client.Operation) {
			operator.RemoveNode(name, tries, afterRemoval)
		})
	})
}

// uncordonAndEnd uncordons a node as the last step of a task.
func uncordonAndEnd(operator *client.Operator, name string) {
	operator.RunOp(&client.Operation{Verb: client.Uncordon, Name: name}, func(*client.Operation) { operator.EndTask() })
}

// rebootWiped switches a machine off, wipes its disk, and switches it on again.
func rebootWiped(m *world.Machine) {
	m.PowerOff()
	m.WipeDisk()
	m.PowerOn()
}

// Replace switches a machine off, wipes it, and removes its node as lost. The machine returns later
// under a new id.
type Replace struct {
	Node  world.Number
	After time.Duration
}

func (Replace) draw(d drawer) Fault { return Replace{d.drawNode(), d.drawDuration()} }

func (f Replace) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}

	operator := w.clients.Operator(m)
	name := m.NodeName
	operator.RemovesServer = m.Server
	m.PowerOff()
	m.WipeDisk()

	return operator.StartTask(func() {
		operator.RemoveAsLost(name, func() {
			operator.RunAfter(f.After, func() {
				m.PowerOn()
				operator.JoinFresh()
			})
		})
	})
}

// Namesake reuses the name of a node that may still be running. The machine is partitioned, keeps
// its VMs, and is removed as lost. A spare takes its name at once. Without a spare, the wiped
// machine does so later. Only the leases may decide when its VMs start elsewhere.
type Namesake struct {
	Node  world.Number
	After time.Duration
}

func (Namesake) draw(d drawer) Fault { return Namesake{d.drawNode(), d.drawDuration()} }

func (f Namesake) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}

	operator := w.clients.Operator(m)
	name := m.NodeName
	id := m.ID
	operator.RemovesServer = m.Server
	Isolate{f.Node, f.After + time.Minute}.inject(w)

	spare := w.idleSpare(f.Node)
	if spare != nil && !w.reserve(spare) {
		spare = nil
	}

	rejoin := func() {
		if spare != nil { // it has taken the name
			operator.JoinFresh()
		} else {
			operator.JoinAs(name)
		}
	}
	afterRemoval := func(removed bool) {
		if !removed { // the node responds again
			operator.EndTask()
			if spare != nil {
				w.clients.Operator(spare).EndTask()
			}
			return
		}

		w.CountEvent("LostAlive")
		if spare != nil {
			spare.PowerOn()
			w.clients.Operator(spare).JoinAs(name)
		}
		operator.RunAfter(f.After, func() {
			rebootWiped(m)
			operator.ConfirmOff(id, rejoin)
		})
	}

	removal := &client.Operation{Verb: client.RemoveLostNode, Name: name}
	return operator.StartTask(func() { operator.RemoveBy(removal, 10, afterRemoval) })
}

// Evict removes a node that still responds and has VMs. With Deaf 1, the machine is cut off at the
// same time, so only its leases end its VMs. The machine is wiped after After, and joins again.
type Evict struct {
	Node  world.Number
	Deaf  int
	After time.Duration
}

func (Evict) draw(d drawer) Fault { return Evict{d.drawNode(), d.IntN(2), d.drawDuration()} }

func (f Evict) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !w.mayLose(m) {
		return false
	}

	operator := w.clients.Operator(m)
	id := m.ID
	operator.RemovesServer = m.Server
	if f.Deaf == 1 {
		Isolate{f.Node, f.After + time.Minute}.inject(w)
	}

	return operator.StartTask(func() {
		eviction := &client.Operation{Verb: client.RemoveLostNode, Name: m.NodeName, Evict: true}
		operator.RemoveBy(eviction, untilRemoved, func(bool) {
			operator.RunAfter(f.After, func() {
				rebootWiped(m)
				operator.ConfirmOff(id, operator.JoinFresh)
			})
		})
	})
}

// Corrupt damages a disk and kills its daemon, which then can't start. The VMs keep running. The
// node is removed, as lost if that takes too long, and the machine returns under a new id.
type Corrupt struct{ Node world.Number }

func (Corrupt) draw(d drawer) Fault { return Corrupt{d.drawNode()} }

func (f Corrupt) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.Daemon == nil || !w.mayLose(m) {
		return false
	}

	operator := w.clients.Operator(m)
	name := m.NodeName
	operator.RemovesServer = m.Server
	m.Disk.Corrupt = true
	killDaemon(m)
	m.RestartDaemon(int64(time.Second))

	afterRemoval := func(removed bool) {
		if removed {
			m.WipeDisk()
			operator.JoinFresh()
			return
		}

		m.PowerOff()
		m.WipeDisk()
		operator.RemoveAsLost(name, func() {
			m.PowerOn()
			operator.JoinFresh()
		})
	}
	return operator.StartTask(func() {
		operator.RunAfter(5*time.Second, func() { operator.RemoveNode(name, 30, afterRemoval) })
	})
}

// Cordoned keeps new VMs away from a machine for a while.
type Cordoned struct {
	Node world.Number
	For  time.Duration
}

func (Cordoned) draw(d drawer) Fault { return Cordoned{d.drawNode(), d.drawDuration()} }

func (f Cordoned) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !m.IsMember {
		return false
	}

	operator := w.clients.Operator(m)
	name := m.NodeName
	return operator.StartTask(func() {
		operator.RunOp(&client.Operation{Verb: client.Cordon, Name: name}, func(*client.Operation) {
			operator.RunAfter(f.For, func() { uncordonAndEnd(operator, name) })
		})
	})
}

// Drained drains a host, Parallel VMs at a time. If Local is 1, VMs that can't move are stopped. If it is 2, no VM
// may be restarted. The host is uncordoned after For, unless that is 0.
type Drained struct {
	Node            world.Number
	Parallel, Local int
	For             time.Duration
}

func (Drained) draw(d drawer) Fault {
	f := Drained{d.drawNode(), 1 + d.IntN(3), d.IntN(3), d.drawDuration()}
	if d.IntN(4) == 0 {
		f.For = 0
	}
	return f
}

func (f Drained) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !m.IsMember || !m.Host {
		return false
	}

	operator := w.clients.Operator(m)
	name := m.NodeName
	return operator.StartTask(func() {
		drain := &logv1.DrainOp{Name: name, Parallel: uint32(f.Parallel), StopLocal: f.Local == 1, LiveOnly: f.Local == 2}
		operator.RunOp(&client.Operation{Verb: client.Drain, Name: name, Drain: drain}, func(*client.Operation) {
			if f.For == 0 {
				operator.EndTask()
				return
			}
			operator.RunAfter(f.For, func() { uncordonAndEnd(operator, name) })
		})
	})
}
