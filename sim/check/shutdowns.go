package check

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// shutdownsChecker checks the orderly shutdown of machines:
//   - A node that shuts down starts no guest, and reports the end only when no VM has a process.
//   - While the state records a complete shutdown, no guest of that boot runs.
//   - After its last guest, a node waits only briefly for the cluster.
//   - The exit of a guest that a shutdown has stopped is not a failure, and ends only the run of a one-off.
//   - A VM leaves only if it has no data that is only on the host, and another host has room.
type shutdownsChecker struct {
	nodes     map[*world.Machine]*nodeShutdown
	requested map[stopID]bool          // during a shutdown
	stopped   map[string]shim.Instance // by uid: the last instance that got a Stop during a shutdown
}

type stopID struct {
	instance       shim.Instance
	daemon, action uint64
}

// nodeShutdown is the shutdown that a daemon has learned of.
type nodeShutdown struct {
	daemon uint64
	idle   time.Duration // for how long the daemon has run since it has reported a VM
	// allowance is what the slowest voter of which the node has heard meanwhile adds to each wait (docs/spec/leases.md).
	allowance time.Duration
}

// noteSlowDisks raises the allowance to four writes of each disk, and to at most 10 s.
func (s *nodeShutdown) noteSlowDisks(disks []*logv1.SlowDisk) {
	for _, disk := range disks {
		writes := 4 * time.Duration(disk.WriteMs) * time.Millisecond
		s.allowance = max(s.allowance, min(writes, 10*time.Second))
	}
}

const (
	endsGuests     = "a shutdown ends every guest"
	endsInTime     = "a shutdown does not wait for a quorum"
	isNoFailure    = "a shutdown is not a failure"
	movesWhatItMay = "a shutdown moves only VMs without data"
	// lastReportsLimit is how long a node without guests may delay its shutdown, by its own clock, if no disk is slow.
	lastReportsLimit = 13 * time.Second
)

func (ck *shutdownsChecker) subscribe(w *env) {
	ck.nodes = map[*world.Machine]*nodeShutdown{}
	ck.requested = map[stopID]bool{}
	w.eachGeneration(func() { ck.stopped = map[string]shim.Instance{} })
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon, e.Input, e.Output.Actions) })
	on(w, func(e world.GuestStarted) { w.checkShutDownHost(w.Newest.Nodes[e.Guest.Machine.ID]) })
	on(w, func(e world.StopBegun) {
		if ck.requested[stopID{e.Action.Instance, e.Daemon.PID, e.Action.ID}] {
			ck.stopped[e.Action.Instance.UID] = e.Action.Instance
		}
	})
	w.onEntry(ck.onEntry)
}

func (ck *shutdownsChecker) onStep(w *env, daemon *world.Daemon, in core.Input, actions []vmm.Action) {
	machine := daemon.Machine
	if request, ok := in.(core.Shutdown); ok {
		if request.Cancel {
			delete(ck.nodes, machine)
		} else {
			ck.nodes[machine] = &nodeShutdown{daemon: daemon.PID}
		}
	}
	progress := ck.nodes[machine]
	if progress == nil || progress.daemon != daemon.PID {
		return
	}

	w.checks["shutdowns"]++
	for _, action := range actions {
		switch action.Verb {
		case vmm.Start, vmm.Receive:
			w.FailRun(endsGuests, "%s shuts down, and issues %s for %s", machine.Name, action.Verb, action.Instance)
		case vmm.Stop:
			ck.requested[stopID{action.Instance, daemon.PID, action.ID}] = true
		}
	}

	progress.noteSlowDisks(daemon.Node.Status().SlowDisks)
	if received, ok := in.(core.Receive); ok {
		progress.noteSlowDisks(received.Envelope.GetSlowDisks())
	}

	status := daemon.Node.Status().Shutdown
	if status.Done && slices.ContainsFunc(machine.Dirs.Values(), (*world.Dir).HasProcess) {
		w.FailRun(endsGuests, "%s reports the end of its shutdown, and a VM has a process", machine.Name)
		return
	}

	waitsOnlyForCluster := !status.Done && len(status.Running) == 0
	if !waitsOnlyForCluster {
		progress.idle = 0
		return
	}

	// Ticks measure the time for which the daemon runs.
	if _, isTick := in.(core.Tick); isTick {
		progress.idle += w.Config.Tick
	}
	if progress.idle > lastReportsLimit+progress.allowance {
		w.FailRun(endsInTime, "%s has had no guest for %v, and still waits", machine.Name, progress.idle)
	}
}

func (ck *shutdownsChecker) onEntry(w *env, latest *newest.State) {
	for _, id := range latest.ChangedNodes {
		w.checkShutDownHost(latest.Nodes[id])
	}

	for _, change := range latest.ChangedVMs {
		vm := change.New
		if vm.GetPlacement() == nil {
			continue
		}
		if vm.Placement.Evacuated && !change.Old.GetPlacement().GetEvacuated() {
			w.checkEvacuation(latest, vm)
		}
		ck.checkNoFailure(w, change.Old, vm)
	}
}

// checkNoFailure checks that the exit of an instance that a shutdown has stopped neither ends the run nor counts as a failure.
func (ck *shutdownsChecker) checkNoFailure(w *env, old, vm *logv1.VM) {
	stopped := ck.stopped[vm.Uid]
	status := vm.Status

	isNewlyFinished := vm.FinishedRun == vm.RunGeneration && old.GetFinishedRun() != vm.FinishedRun
	endsRun := isNewlyFinished && status.Attempt == stopped.Attempt && !isInterruptedOneOff(vm)
	countsFailure := status.LastFailure.GetAttempt() == stopped.Attempt && !logv1.Equal(status.LastFailure, old.GetStatus().GetLastFailure())
	if !endsRun && !countsFailure {
		return
	}

	host := w.ByID(vm.Placement.NodeId)
	if placedAt(vm) == stopped.Index && wasAskedToStop(host, stopped) && !w.excusesDamagedRecord(host, vm.Uid) {
		w.FailRun(isNoFailure, "index %d: a shutdown has stopped %s, and its status is %v", w.Newest.Index, stopped, status)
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
func (w *env) checkShutDownHost(node *logv1.Node) {
	if !node.GetHost().GetShutdown().GetComplete() {
		return
	}
	for _, machine := range w.Machines {
		isSameBoot := machine.ID == node.Id && machine.BootID == node.Host.BootId
		if isSameBoot && len(machine.Guests) > 0 {
			w.FailRun(endsGuests, "index %d: the shutdown of %s is recorded as complete, and %s runs there",
				w.Newest.Index, machine.Name, machine.Guests[0].Instance)
		}
	}
}

// checkEvacuation checks a VM that the last entry has asked to leave a host that shuts down.
func (w *env) checkEvacuation(latest *newest.State, vm *logv1.VM) {
	w.CountEvent("Evacuated")
	placement := vm.Placement
	hasPlainDisk := slices.ContainsFunc(latest.VolumesOf(vm), func(v *logv1.ClusterVolume) bool { return v.Owner != "" && v.Replication == nil })
	hasDataOnlyHere := hasPlainDisk || (hasLocalData(vm.Spec) && len(vm.CopyNodes) == 0)
	isStopped := len(w.RunningGuests[vm.Uid]) == 0

	mustBeLeft := func(hold *logv1.VolumeHold) bool { return w.mustLeaveVolume(hold, placement.NodeId) }
	hasWriterElsewhere := func(hold *logv1.VolumeHold) bool {
		volume := latest.Volumes[hold.Volume]
		return volume.GetReplication() != nil && volume.NodeId != placement.NodeId
	}

	switch {
	case slices.ContainsFunc(vm.Volumes, mustBeLeft): // the VM leaves because of a volume, and needs no shutdown
	case isStopped && slices.ContainsFunc(vm.Volumes, hasWriterElsewhere):
		w.Excuse(exemption.StoppedVMFollowsVolume)
	case latest.Nodes[placement.NodeId].GetHost().GetShutdown() == nil:
		w.FailRun(movesWhatItMay, "index %d: %s leaves %s, which does not shut down", latest.Index, vm.Name, placement.Node)
	case staysOnHost(vm) || hasDataOnlyHere:
		w.FailRun(movesWhatItMay, "index %d: %s leaves %s, which has its data or for which it waits", latest.Index, vm.Name, placement.Node)
	case !hasRoomElsewhere(latest, vm):
		w.FailRun(movesWhatItMay, "index %d: %s leaves %s, and no other host has enough free resources",
			latest.Index, vm.Name, placement.Node)
	}
}
