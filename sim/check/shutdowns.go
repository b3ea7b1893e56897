package check

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// shutdownsChecker checks the orderly shutdown of machines:
//   - A node that shuts down starts no guest, and reports the end only when no VM has a process.
//   - While the state records a complete shutdown, no guest of that boot runs.
//   - After its last guest, a node waits only briefly for the cluster.
//   - The exit of a guest that a shutdown has stopped is not a failure, and does not end the VM's run.
//   - A VM leaves only if it has no data that is only on the host, and another host has room.
type shutdownsChecker struct {
	nodes   map[*world.Machine]*nodeShutdown
	ordered map[stopID]bool          // during a shutdown
	stopped map[string]shim.Instance // by uid: the last instance that got a Stop during a shutdown
}

type stopID struct {
	instance       shim.Instance
	daemon, action uint64
}

// nodeShutdown is the shutdown that a daemon has learned of.
type nodeShutdown struct {
	daemon uint64
	idleAt int64 // since when the daemon has reported no VM, or 0
}

const (
	endsGuests     = "a shutdown ends every guest"
	endsInTime     = "a shutdown does not wait for a quorum"
	isNoFailure    = "a shutdown is not a failure"
	movesWhatItMay = "a shutdown moves only VMs without data"
	// lastReportsLimit is how long a node without guests may delay its shutdown, also with a slow clock.
	lastReportsLimit = 15 * time.Second
)

func (ck *shutdownsChecker) subscribe(w *env) {
	ck.nodes = map[*world.Machine]*nodeShutdown{}
	ck.ordered = map[stopID]bool{}
	w.eachGeneration(func() { ck.stopped = map[string]shim.Instance{} })
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon, e.Input, e.Output.Actions) })
	on(w, func(e world.GuestStarted) { w.checkShutDownHost(w.Newest.Nodes[e.Guest.Machine.ID]) })
	on(w, func(e world.StopBegun) {
		if ck.ordered[stopID{e.Action.Instance, e.Daemon.PID, e.Action.ID}] {
			ck.stopped[e.Action.Instance.UID] = e.Action.Instance
		}
	})
	w.onEntry(ck.onEntry)
}

func (ck *shutdownsChecker) onStep(w *env, d *world.Daemon, in core.Input, actions []vmm.Action) {
	m := d.Machine
	s := ck.nodes[d.Machine]
	if request, ok := in.(core.Shutdown); ok {
		if s = nil; !request.Cancel {
			s = &nodeShutdown{daemon: d.PID}
		}
		ck.nodes[m] = s
	}
	if s == nil || s.daemon != d.PID {
		return
	}
	w.checks["shutdowns"]++
	for _, a := range actions {
		switch a.Verb {
		case vmm.Start, vmm.Receive:
			w.FailRun(endsGuests, "%s shuts down, and orders %s for %s", m.Name, a.Verb, a.Instance)
		case vmm.Stop:
			ck.ordered[stopID{a.Instance, d.PID, a.ID}] = true
		}
	}
	switch st := d.Node.Status().Shutdown; {
	case st.Done && slices.ContainsFunc(m.Dirs.Values(), (*world.Dir).HasProcess):
		w.FailRun(endsGuests, "%s reports the end of its shutdown, and a VM has a process", m.Name)
	case st.Done || len(st.Running) > 0 || s.idleAt == 0 || w.PausedSince(m, s.idleAt):
		s.idleAt = w.Now
	case w.Now-s.idleAt > int64(lastReportsLimit):
		w.FailRun(endsInTime, "%s has had no guest for %v, and still waits", m.Name, time.Duration(w.Now-s.idleAt))
	}
}

func (ck *shutdownsChecker) onEntry(w *env, n *newest.State) {
	for _, id := range n.ChangedNodes {
		w.checkShutDownHost(n.Nodes[id])
	}
	for _, c := range n.ChangedVMs {
		vm := c.New
		p := c.New.GetPlacement()
		if p == nil {
			continue
		}
		if p.Evacuated && !c.Old.GetPlacement().GetEvacuated() {
			w.checkEvacuation(n, vm)
		}
		i := ck.stopped[vm.Uid]
		st := vm.Status
		isFinal := vm.FinishedRun == vm.RunGeneration && c.Old.GetFinishedRun() != vm.FinishedRun && st.Attempt == i.Attempt
		hasFailed := st.LastFailure.GetAttempt() == i.Attempt && !logv1.Equal(st.LastFailure, c.Old.GetStatus().GetLastFailure())
		if p.Incarnation.GetIndex() == i.Index && (isFinal || hasFailed) && wasAskedToStop(w.ByID(p.NodeId), i) {
			w.FailRun(isNoFailure, "index %d: a shutdown has stopped %s, and its status is %v", n.Index, i, st)
		}
	}
}

// wasAskedToStop reports whether the request to stop has reached an instance.
func wasAskedToStop(m *world.Machine, i shim.Instance) bool {
	if m == nil {
		return false
	}
	d, ok := m.Dirs.Get(i.UID)
	return ok && d.AskedToStop == i
}

// checkShutDownHost checks that a boot whose shutdown is recorded as complete has no guest.
func (w *env) checkShutDownHost(n *logv1.Node) {
	if !n.GetHost().GetShutdown().GetComplete() {
		return
	}
	for _, m := range w.Machines {
		if m.ID == n.Id && m.BootID == n.Host.BootId && len(m.Guests) > 0 {
			w.FailRun(endsGuests, "index %d: the shutdown of %s is recorded as complete, and %s runs there", w.Newest.Index, m.Name, m.Guests[0].Instance)
		}
	}
}

// checkEvacuation checks a VM that the last entry has ordered to leave a host that shuts down.
func (w *env) checkEvacuation(n *newest.State, vm *logv1.VM) {
	w.CountEvent("Evacuated")
	hasPlainDisk := slices.ContainsFunc(n.VolumesOf(vm), func(v *logv1.ClusterVolume) bool { return v.Owner != "" && v.Replication == nil })

	switch p := vm.Placement; {
	case slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return w.mustLeaveVolume(h, p.NodeId) }):
	case len(w.RunningGuests[vm.Uid]) == 0 && !hasPlainDisk && slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool {
		return n.Volumes[h.Volume].GetReplication() != nil && n.Volumes[h.Volume].NodeId != p.NodeId // a stopped VM follows its volume
	}):
	case n.Nodes[p.NodeId].GetHost().GetShutdown() == nil:
		w.FailRun(movesWhatItMay, "index %d: %s leaves %s, which does not shut down", n.Index, vm.Name, p.Node)
	case staysOnHost(vm), hasPlainDisk, hasLocalData(vm.Spec) && len(vm.CopyNodes) == 0:
		w.FailRun(movesWhatItMay, "index %d: %s leaves %s, which has its data or for which it waits", n.Index, vm.Name, p.Node)
	case !hasRoomElsewhere(n, vm):
		w.FailRun(movesWhatItMay, "index %d: %s leaves %s, and no other host has enough free resources", n.Index, vm.Name, p.Node)
	}
}
