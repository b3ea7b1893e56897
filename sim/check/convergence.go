package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// writeTimeLimit is how long a write may take after healing.
const writeTimeLimit = 30 * time.Second

// convergenceLimit returns how long a healed world may take to converge. The limit adds time for
// backoff, slow or hung boots and stop grace periods to the recovery of a long lease.
func (w *env) convergenceLimit() time.Duration {
	return max(w.recoveryTime(w.Settings.LongLeaseMs)+11*time.Minute, w.leaseRecoveryLimit())
}

// leaseRecoveryLimit returns how long a connected host may be without a lease.
func (w *env) leaseRecoveryLimit() time.Duration {
	return w.recoveryTime(max(w.Settings.LongLeaseMs, w.clients.LongestOwnLeaseMs))
}

// recoveryTime counts the window of a lease twice, because a new leader starts it again.
func (w *env) recoveryTime(leaseMs uint32) time.Duration {
	return 2*time.Duration(record.FenceWindow(w.Settings, leaseMs)) + time.Minute
}

// placementLimit is how long a VM may wait although a host is suitable.
const placementLimit = time.Minute

// checkConvergence checks that a healed world accepts a write, and converges:
//   - Every VM that should and can run does so exactly once, on its placed host, with a matching
//     status.
//   - No other guest runs, and deleted VMs leave no directory.
//   - Every server has applied every entry, and every node has the list of servers.
//   - The record of each member has the cluster version that its program supports.
func (w *env) checkConvergence() {
	w.checks["convergence"]++
	if w.checkWrite("healed") {
		w.backups.checkHealed(w)
		w.awaitConvergence("desired equals observed", "healing")
	}
}

// awaitConvergence runs the world until no mismatch is left. Leases and placements have shorter time
// limits than the rest.
func (w *env) awaitConvergence(promise, healing string) {
	limit := cmp.Or(w.convergenceTimeout, w.convergenceLimit())
	deadline := w.Now + int64(limit)
	missing := missingSince{}

	var why []string
	for w.Now < deadline && !w.IsOver() {
		why = w.listMismatches()
		if len(why) == 0 {
			w.TraceText(nil, "all rests that can")
			return
		}

		w.UpgradeLagging() // the cluster version may have risen since the healing
		w.RejoinStranded()
		if overdue := missing.findOverdue(w); overdue != "" {
			w.FailRun(promise, "%s\n  %s\n%s", overdue, strings.Join(why, "\n  "), w.DescribeNodes())
		}
		w.RunFor(time.Second)
	}
	w.FailRun(promise, "%v after %s:\n  %s\n%s", limit, healing, strings.Join(why, "\n  "), w.DescribeNodes())
}

// missingSince records since when each lease or placement has been missing, by its description.
type missingSince map[string]int64

// findOverdue describes a lease or placement that has been missing continuously for too long, or
// returns "".
func (s missingSince) findOverdue(w *env) (overdue string) {
	leader := w.Leader()
	if leader == nil {
		return ""
	}

	stillMissing := map[string]bool{}
	for _, item := range w.listMissing(leader.Daemon.Node.View()) {
		stillMissing[item.what] = true
		if _, known := s[item.what]; !known {
			s[item.what] = w.Now
		}
		if overdue == "" && time.Duration(w.Now-s[item.what]) > item.limit {
			overdue = fmt.Sprintf("for %v %s", item.limit, item.what)
		}
	}

	maps.DeleteFunc(s, func(what string, _ int64) bool { return !stillMissing[what] })
	return overdue
}

// missingItem describes a missing lease or placement, with the time for which it may be missing.
type missingItem struct {
	what  string
	limit time.Duration
}

func (w *env) listMissing(state *cluster.State) (items []missingItem) {
	for _, machine := range w.Machines {
		node := state.Node(machine.ID)
		isHost := machine.IsMember && machine.Host && node != nil
		if !isHost || machine.Busy || w.isStillBroken(machine) {
			continue
		}

		isGranted := machine.Daemon != nil && machine.Daemon.Node.Status().Granted
		if !isGranted || !fit.Responds(node) {
			what := fmt.Sprintf("%s (boot %d) has no lease", machine.Name, machine.Boots)
			items = append(items, missingItem{what, w.leaseRecoveryLimit()})
		}
	}

	state.VMs("", func(vm *logv1.VM) bool {
		if newest.WaitsForPlacement(vm) && !w.fitsNowhere(state, vm, rightNow) {
			what := fmt.Sprintf("VM %s (%s) waits, and a host has room", vm.Name, vm.Uid)
			items = append(items, missingItem{what, placementLimit})
		}
		return true
	})
	return items
}

// checkWrite creates a VM, and reports whether that succeeded in time.
//
// The operator may have been idle for minutes. An id with its old revision could expire during a
// retry, which leaves the outcome unknown. So the operator reads the current revision first, as each
// blixard command does.
func (w *env) checkWrite(name string) bool {
	w.clients.RefreshRevision()
	spec := &blixardv1.VMSpec{
		Vcpus:       1,
		MemoryBytes: 32 * blixardv1.MiB,
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_PROCESS,
		Source:      &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/vm"}}},
	}
	silentAt := w.brokenLeadersSilentAt()
	op := w.clients.Do(&client.Operation{Verb: client.Create, Name: name, Spec: spec})
	if w.IsOver() {
		return false
	}

	isLate := time.Duration(op.Return-max(op.Call, silentAt)) > writeTimeLimit
	if op.Unknown || op.Error != nil || isLate {
		w.FailRun("writes succeed after healing", "%v after %v: %v\n%s", op, time.Duration(w.Now-op.Call), op.Error, w.DescribeNodes())
	}
	return !w.IsOver()
}

// brokenLeadersSilentAt returns when the last Raft heartbeat in transit from a machine that stays broken arrives, or 0.
//
// checkQuorum requires that such a machine does not respond at all. Until then it still seems to, and a follower that
// receives heartbeats must not start an election (section 5.2 of the Raft paper).
func (w *env) brokenLeadersSilentAt() (at int64) {
	for _, machine := range w.StillBroken {
		at = max(at, machine.LastHeartbeatArrival)
	}
	return at
}

// listMismatches returns the differences between the desired and the actual state. Until the world is fully healed,
// it skips the machines that are broken or have a busy operator.
func (w *env) listMismatches() (why []string) {
	leader := w.Leader()
	if leader == nil {
		return []string{"there is no leader"}
	}
	state := leader.Daemon.Node.View()

	state.VMs("", func(vm *logv1.VM) bool {
		if mismatch := w.vmMismatch(state, vm); mismatch != "" {
			why = append(why, fmt.Sprintf("VM %s (%s): %s", vm.Name, vm.Uid, mismatch))
		}
		return true
	})
	why = append(why, w.volumeMismatches(state)...)
	why = append(why, w.systemMismatches(state)...)
	why = append(why, w.sessionsLeft(state)...)
	why = append(why, voteMismatches(w.World, state)...)
	for _, machine := range w.Machines {
		if machine.Busy && w.isFullyHealed() {
			why = append(why, fmt.Sprintf("the operator of %s (client %d) is not done", machine.Name, -machine.Index))
		}
	}
	if !client.IsRestoreFinished(state) {
		why = append(why, "the restore is not finished")
	}
	why = append(why, w.nodeMismatches(state)...)

	for _, machine := range w.Machines {
		if !w.mustConverge(machine) {
			continue
		}

		why = append(why, daemonMismatches(state, machine)...)
		why = append(why, suspendedMismatches(machine)...)
		why = append(why, w.unusedPages(state, machine)...)
		// This comparison is the slowest, so it is skipped once any other has found a difference.
		if len(why) == 0 {
			why = w.tableMismatches(state, machine)
		}
		why = append(why, w.floatingMismatches(state, machine)...)
		why = append(why, w.nixLeaks(state, machine)...)
		why = append(why, w.snapshotMismatches(state, machine)...)
		why = append(why, directoryMismatches(state, machine)...)
	}
	return why
}

// nodeMismatches describes the unfinished removals, restores, drains and upgrades of nodes.
func (w *env) nodeMismatches(state *cluster.State) (why []string) {
	for node := range state.Nodes {
		if node.Lost && w.isFullyHealed() {
			why = append(why, fmt.Sprintf("%s is lost, and %d VMs are still placed there", node.Name, node.GetHost().GetInstances()))
		}

		isRestoredHost := w.Generation > 1 && node.Host != nil
		isReady := fit.Responds(node) && !node.Host.InventoryPending
		if isRestoredHost && !isReady && w.isFullyHealed() {
			why = append(why, fmt.Sprintf("%s can't start the VMs of the backup yet", node.Name))
		}

		isDraining := node.Drain != nil && !node.Drain.Done
		if isDraining && node.Host.GetInstances() == 0 {
			why = append(why, node.Name+" is empty, and its drain is not reported as done")
		}

		machine := w.ByID(node.Id)
		hasOtherVersion := machine != nil && machine.MaxClusterVersion != node.MaxClusterVersion
		if hasOtherVersion && w.isFullyHealed() {
			why = append(why, fmt.Sprintf("%s supports cluster version %d, and its record has %d", node.Name, machine.MaxClusterVersion, node.MaxClusterVersion))
		}
	}
	return why
}

// daemonMismatches describes how the daemon of a member lags behind the leader's state.
func daemonMismatches(state *cluster.State, machine *world.Machine) (why []string) {
	if !machine.IsMember || state.Node(machine.ID) == nil {
		return nil
	}

	if machine.Server && machine.Applied() != state.Revision() {
		why = append(why, fmt.Sprintf("%s has applied %d of %d entries", machine.Name, machine.Applied(), state.Revision()))
	}
	if machine.Daemon == nil {
		return why
	}

	servers := machine.Daemon.Node.Status().Servers
	isFormer := func(server *logv1.Node) bool { return !cluster.IsServer(state.Node(server.Id)) }
	if !hasAllVoters(servers, state) || slices.ContainsFunc(servers, isFormer) {
		why = append(why, machine.Name+" has an outdated list of servers")
	}
	return why
}

// hasAllVoters reports whether a node's list of servers has each voter with its present address.
func hasAllVoters(servers []*logv1.Node, state *cluster.State) bool {
	for _, id := range state.Meta().Voters {
		isVoter := func(server *logv1.Node) bool { return server.Id == id && server.Address == state.Node(id).GetAddress() }
		if !slices.ContainsFunc(servers, isVoter) {
			return false
		}
	}
	return true
}

// directoryMismatches describes the directories of VMs that a machine should not have.
func directoryMismatches(state *cluster.State, machine *world.Machine) (why []string) {
	wasRemoved := machine.IsMember && state.Node(machine.ID) == nil
	machine.Dirs.Scan(func(uid string, dir *world.Dir) bool {
		if wasRemoved { // the machine keeps its files, and runs nothing
			if dir.HasProcess() {
				why = append(why, fmt.Sprintf("%s was removed and runs %s", machine.Name, uid))
			}
			return true
		}

		placement := state.VMByUID(uid).GetPlacement()
		if placement == nil || placement.NodeId != machine.ID {
			why = append(why, fmt.Sprintf("%s has files of %s, which is not placed there", machine.Name, uid))
		}
		return true
	})
	return why
}

// sessionsLeft returns what is left of sessions, except on machines that stay broken.
func (w *env) sessionsLeft(state *cluster.State) (why []string) {
	awaitsBrokenHost := func(item *logv1.SessionItem) bool {
		vm := state.VMByUID(item.Uid)
		return vm.GetDeleting() && w.isStillBroken(w.ByID(vm.Placement.GetNodeId()))
	}
	for session := range state.Sessions {
		if w.Excuses(exemption.SessionAwaitsHost, session.Ended && slices.ContainsFunc(session.Items, awaitsBrokenHost)) {
			continue
		}
		why = append(why, fmt.Sprintf("the session %d is still there, with %v", session.Id, session.Items))
	}

	// The simulated clients put "-for-" into the names of a session's temporary resources.
	isLeftOver := func(name string, node uint64) bool {
		return strings.Contains(name, "-for-") && !w.isStillBroken(w.ByID(node))
	}
	for snapshot := range state.Snapshots {
		if isLeftOver(snapshot.Name, snapshot.NodeId) {
			why = append(why, "the snapshot "+snapshot.Name+" has outlived its session")
		}
	}
	for volume := range state.Volumes {
		if isLeftOver(volume.Name, volume.NodeId) {
			why = append(why, "the volume "+volume.Name+" has outlived its session")
		}
	}
	return why
}
