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
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// writeTimeLimit is how long a write may take after healing.
const writeTimeLimit = 30 * time.Second

// lateMessageWindow returns how long messages from before the healing may still arrive. Those of a
// partitioned or paused leader delay an election.
func (w *env) lateMessageWindow() time.Duration {
	if w.Rates.Late == 0 {
		return 0
	}
	return w.Rates.Lateness
}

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
//   - The cluster has the highest level that all members support.
func (w *env) checkConvergence() {
	w.checks["convergence"]++
	if w.checkWrite("healed") {
		w.awaitConvergence("desired equals observed", "healing")
	}
}

// awaitConvergence runs the world until no mismatch is left. Leases and placements have shorter time
// limits than the rest.
func (w *env) awaitConvergence(promise, healing string) {
	var why []string
	limit := cmp.Or(w.patience, w.convergenceLimit())
	wanting := missingSince{}
	for deadline := w.Now + int64(limit); w.Now < deadline && !w.IsOver(); w.RunFor(time.Second) {
		if why = w.listMismatches(); len(why) == 0 {
			w.TraceText(nil, "all rests that can")
			return
		}
		w.UpgradeLagging() // the level may have risen since the healing
		w.RejoinStranded()
		if long := wanting.findOverdue(w); long != "" {
			w.FailRun(promise, "%s\n  %s\n%s", long, strings.Join(why, "\n  "), w.DescribeNodes())
		}
	}
	w.FailRun(promise, "%v after %s:\n  %s\n%s", limit, healing, strings.Join(why, "\n  "), w.DescribeNodes())
}

// missingSince records since when each lease or placement has been missing.
type missingSince map[string]int64

// findOverdue describes a lease or placement that has been missing continuously for too long, or
// returns "".
func (s missingSince) findOverdue(w *env) (long string) {
	leader := w.Leader()
	if leader == nil {
		return ""
	}
	v := leader.Daemon.Node.View()
	seen := map[string]bool{}
	missing := func(what string, limit time.Duration) {
		seen[what] = true
		since, ok := s[what]
		if !ok {
			s[what] = w.Now
			since = w.Now
		}
		if long == "" && time.Duration(w.Now-since) > limit {
			long = fmt.Sprintf("for %v %s", limit, what)
		}
	}
	for _, m := range w.Machines {
		n := v.Node(m.ID)
		if !m.IsMember || !m.Host || n == nil || m.Busy || slices.Contains(w.StillBroken, m) {
			continue
		}
		if m.Daemon == nil || !m.Daemon.Node.Status().Granted || n.Host.GetSuspect() || n.Host.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE {
			missing(fmt.Sprintf("%s (boot %d) has no lease", m.Name, m.Boots), w.leaseRecoveryLimit())
		}
	}
	v.VMs("", func(vm *logv1.VM) bool {
		if newest.WaitsForPlacement(vm) && !w.fitsNowhere(v, vm, true) {
			missing(fmt.Sprintf("VM %s (%s) waits, and a host has room", vm.Name, vm.Uid), placementLimit)
		}
		return true
	})
	maps.DeleteFunc(s, func(what string, _ int64) bool { return !seen[what] })
	return long
}

// checkWrite creates a VM, and reports whether that succeeded in time.
//
// The operator may have been idle for minutes. An id with its old revision could expire during a
// retry, which leaves the outcome unknown. So the operator reads the current revision first, as each
// blixard command does.
func (w *env) checkWrite(name string) bool {
	w.clients.RefreshRevision()
	op := w.clients.Do(&client.Operation{Verb: client.Create, Name: name, Spec: &blixardv1.VMSpec{
		Vcpus: 1, MemoryBytes: 32 * blixardv1.MiB, Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS,
		Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/vm"}}},
	}})
	if !w.IsOver() && (op.Unknown || op.Error != nil || time.Duration(op.Return-op.Call) > writeTimeLimit+w.lateMessageWindow()) {
		w.FailRun("writes succeed after healing", "%v after %v: %v\n%s", op, time.Duration(w.Now-op.Call), op.Error, w.DescribeNodes())
	}
	return !w.IsOver()
}

// listMismatches returns all differences between the desired and the actual state. While machines
// stay broken, it ignores them and those with busy operators.
func (w *env) listMismatches() (why []string) {
	leader := w.Leader()
	if leader == nil {
		return []string{"there is no leader"}
	}
	v := leader.Daemon.Node.View()
	v.VMs("", func(vm *logv1.VM) bool {
		var s string
		switch host := w.ByID(vm.GetPlacement().GetNodeId()); {
		case slices.Contains(w.StillBroken, host):
			s = w.brokenHostMismatch(v, vm, host)
		case len(w.StillBroken) > 0 && (host == nil && vm.Placement != nil || host != nil && host.Busy):
		default:
			s = cmp.Or(w.vmMismatch(v, vm), w.statusMismatch(v, vm))
		}
		if s != "" {
			why = append(why, fmt.Sprintf("VM %s (%s): %s", vm.Name, vm.Uid, s))
		}
		return true
	})
	why = append(why, w.volumeMismatches(v)...)
	why = append(why, w.sessionsLeft(v)...)
	why = append(why, voteMismatches(w.World, v)...)
	if w.clients.Tasks > 0 && len(w.StillBroken) == 0 {
		why = append(why, fmt.Sprintf("%d operators are not done", w.clients.Tasks))
	}
	if !client.IsRestoreFinished(v) {
		why = append(why, "the restore is not finished")
	}
	least := ^uint32(0)
	v.Nodes(func(n *logv1.Node) bool {
		if n.Lost && len(w.StillBroken) == 0 {
			why = append(why, fmt.Sprintf("%s is lost, and %d VMs are still placed there", n.Name, n.GetHost().GetInstances()))
		}
		if w.Generation > 1 && len(w.StillBroken) == 0 && n.Host != nil &&
			(n.Host.Unsearched || n.Host.Suspect || n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE) {
			why = append(why, fmt.Sprintf("%s can't start the VMs of the backup yet", n.Name))
		}
		if n.Drain != nil && !n.Drain.Done && n.Host.GetInstances() == 0 {
			why = append(why, n.Name+" is empty, and its drain is not reported as done")
		}
		if m := w.ByID(n.Id); m != nil {
			least = min(least, m.Level)
		}
		return true
	})
	if level := v.Settings().GetLevel(); level != least && len(w.StillBroken) == 0 {
		why = append(why, fmt.Sprintf("the cluster is at level %d, and every member knows %d", level, least))
	}
	for _, m := range w.Machines {
		if slices.Contains(w.StillBroken, m) || len(w.StillBroken) > 0 && m.Busy {
			continue
		}
		if m.Server && m.IsMember && v.Node(m.ID) != nil && m.Applied() != v.Revision() {
			why = append(why, fmt.Sprintf("%s has applied %d of %d entries", m.Name, m.Applied(), v.Revision()))
		}
		if m.IsMember && m.Daemon != nil && v.Node(m.ID) != nil && !hasAllVoters(m.Daemon.Node.Status().Servers, v) {
			why = append(why, m.Name+" has an outdated list of servers")
		}
		why = append(why, w.unusedPages(v, m)...)
		if len(why) == 0 { // the slowest comparison
			why = w.tableMismatches(v, m)
		}
		why = append(why, w.floatingMismatches(v, m)...)
		why = append(why, w.nixLeaks(v, m)...)
		why = append(why, w.snapshotMismatches(v, m)...)
		m.Dirs.Scan(func(uid string, d *world.Dir) bool {
			if m.IsMember && v.Node(m.ID) == nil { // removed: it keeps its files, and runs nothing
				if d.HasProcess() {
					why = append(why, fmt.Sprintf("%s was removed and runs %s", m.Name, uid))
				}
				return true
			}
			vm := v.VMByUID(uid)
			if vm.GetPlacement() == nil || vm.Placement.NodeId != m.ID {
				why = append(why, fmt.Sprintf("%s has files of %s, which is not placed there", m.Name, uid))
			}
			return true
		})
	}
	return why
}

func (w *env) vmMismatch(v *cluster.State, vm *logv1.VM) string {
	n, where := w.Live(vm.Uid)
	st := vm.GetStatus()
	at := func(what string) string {
		return fmt.Sprintf("%s; phase %s (%s: %s), live %v", what, st.GetPhase(), st.GetReason(), st.GetMessage(), where)
	}
	switch {
	case vm.Deleting:
		return at("is still being deleted")
	case vm.GetMigration().GetOther() != nil:
		return at("is still in a move")
	case w.drainMismatch(v, vm) != "":
		return at(w.drainMismatch(v, vm))
	case vocab.ReasonOf(st.GetLastFailure()) == vocab.Rebooted:
		return at("has a reboot counted as a failure")
	case vm.Spec.DeleteAfterEnd && n == 0 && st.GetAttempt() > 0 && vm.Placement != nil && !vm.Placement.Held &&
		(!vm.Run || vm.Spec.RestartPolicy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER && vocab.ReasonOf(st) == vocab.Exited):
		return at("has ended, and is not deleted")
	case !vm.Deallocated && (!vm.Run || record.HasFinished(vm)):
		return at("has ended, and is not deallocated")
	case !vm.Run, vm.Placement.GetHeld():
		if n != 0 || st.GetPhase() != logv1.Phase_PHASE_STOPPED {
			return at("is stopped by its user, or for its host's drain")
		}
	case newest.WaitsForPlacement(vm):
		if !w.fitsNowhere(v, vm, false) {
			e, _ := v.Explain(vm.Name, 0)
			return at(fmt.Sprint("waits, and a host has room: ", e.Verdicts))
		}
	case n == 0 && w.waitsForData(vm):
	case n == 0 && w.waitsForPort(v, vm):
	case n == 0 && vm.Restore.GetClone() && st.GetPhase() == logv1.Phase_PHASE_FAILED &&
		v.Snapshot(vm.Restore.Name).GetState() != logv1.SnapshotState_SNAPSHOT_STATE_READY: // the snapshot was deleted
	case vm.Spec.RestartPolicy != blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS && n == 0:
		if p := st.GetPhase(); p != logv1.Phase_PHASE_STOPPED && p != logv1.Phase_PHASE_FAILED ||
			vocab.ReasonOf(st) == vocab.Interrupted || vocab.ReasonOf(st) == vocab.Rebooted || vocab.ReasonOf(st) == vocab.HostShutdown {
			return at("has ended")
		}
		if !newest.HasUsedAllRestarts(vm) && !newest.ForbidsRestart(vm.Spec.RestartPolicy, st.ExitCode == 0 && vocab.ReasonOf(st) == vocab.Exited) ||
			vocab.ReasonOf(st) == vocab.Lapsed || vocab.ReasonOf(st) == vocab.HostRestarted {
			return at("has ended, and must be started again")
		}
	default:
		host := w.ByID(vm.Placement.GetNodeId())
		phase := logv1.Phase_PHASE_RUNNING
		if vm.Paused {
			phase = logv1.Phase_PHASE_PAUSED
		}
		if n != 1 || host == nil || where[0] != host.Name || st.GetPhase() != phase {
			return at(fmt.Sprintf("should be %v on %s", phase, world.NameOf(host)))
		}
		d, _ := host.Dirs.Get(vm.Uid)
		if d.Guest.Paused != vm.Paused {
			return at(fmt.Sprintf("paused is %t, and should be %t", d.Guest.Paused, vm.Paused))
		}
		if i := d.Guest.Instance; i.Index != vm.Placement.Incarnation.GetIndex() || i.Generation != vm.Placement.Incarnation.GetGeneration() {
			return "runs as another incarnation: " + i.String()
		}
		if d.RunGeneration < requestedRuns(vm) {
			return fmt.Sprintf("is in its run %d, and run %d was requested", d.RunGeneration, requestedRuns(vm))
		}
		if st.BuiltGeneration != vm.SpecGeneration || vm.RestartWhenBuilt && st.SpecGeneration != vm.SpecGeneration {
			return fmt.Sprintf("its spec %d is not what was built (%d: %s) and runs (%d)",
				vm.SpecGeneration, st.BuiltGeneration, st.BuildMessage, st.SpecGeneration)
		}
		if why := balloonMismatch(vm, d.Guest); why != "" {
			return why
		}
		if vm.Restore != nil && !(vm.Paused && d.Guest.Frozen) { // a VM that is restored as paused has not run yet
			return at("has not been restored from its snapshot")
		}
		if st.Failures > 0 && st.Health == 0 && time.Duration(host.BootTime()-d.Guest.ReadyAt) > StableRun {
			return at(fmt.Sprintf("has run for a minute, and still counts %d failures", st.Failures))
		}
		if h := healthMismatch(vm, d.Guest); h != "" {
			return h
		}
		if why := cmp.Or(templateMismatch(vm, d.Guest), bootMismatch(vm, d.Guest)); why != "" {
			return why
		}
		if d.Guest.SharesLost {
			return "waits for folders that nothing serves"
		}
		if vmspec.NixBuilt(vm.Spec) != (vm.Runner != nil) {
			return fmt.Sprintf("its runner is %v", vm.Runner)
		}
	}
	return ""
}

// healthMismatch describes a wrong health status or a missing restart, or returns "".
func healthMismatch(vm *logv1.VM, g *world.Guest) string {
	st := vm.GetStatus()
	if h := vm.Spec.GetHealth(); h == nil || h.GetProcess() != nil || st.SpecGeneration != vm.SpecGeneration || vm.Paused {
		return ""
	}
	want := logv1.HealthState_HEALTH_STATE_HEALTHY
	if g.Unhealthy {
		want = logv1.HealthState_HEALTH_STATE_UNHEALTHY
		if vm.Spec.RestartPolicy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER && vm.Spec.Health.GetCommand() == nil {
			return "is sick, and runs on"
		}
	}
	if st.Health != want {
		return fmt.Sprintf("is said to be %s, and sick is %t", st.Health, g.Unhealthy)
	}
	return ""
}

// sessionsLeft returns what is left of sessions, except on machines that stay broken.
func (w *env) sessionsLeft(v *cluster.State) (why []string) {
	v.Sessions(func(p *logv1.Session) bool {
		why = append(why, fmt.Sprintf("the session %d is still there, with %v", p.Id, p.Items))
		return true
	})
	v.VMs("", func(vm *logv1.VM) bool {
		if vm.PauseSession != 0 && v.Session(vm.PauseSession) == nil {
			why = append(why, fmt.Sprintf("the VM %s is paused for the session %d, which has ended", vm.Name, vm.PauseSession))
		}
		return true
	})
	v.Snapshots(func(p *logv1.VMSnapshot) bool {
		if strings.Contains(p.Name, "-for-") && !slices.Contains(w.StillBroken, w.ByID(p.NodeId)) {
			why = append(why, "the snapshot "+p.Name+" has outlived its session")
		}
		return true
	})
	v.Volumes(func(p *logv1.ClusterVolume) bool {
		if strings.Contains(p.Name, "-for-") && !slices.Contains(w.StillBroken, w.ByID(p.NodeId)) {
			why = append(why, "the volume "+p.Name+" has outlived its session")
		}
		return true
	})
	return why
}

// waitsForPort reports whether a VM is right to stay down because of a taken port. The status must
// name that cause. A VM that has no data on its host must have been tried on another one.
func (w *env) waitsForPort(v *cluster.State, vm *logv1.VM) bool {
	m := w.ByID(vm.Placement.GetNodeId())
	if m == nil || vocab.ReasonOf(vm.Status) != vocab.PortTaken || !m.HasTakenPort(vm.Spec) {
		return false
	}

	dir, ok := m.Dirs.Get(vm.Uid)
	hasRun := !ok || dir.Ran || vm.Placement.Incarnation.GetIndex() == vm.Migration.GetId()
	hasData := hasRun || vm.Placement.HasDisks || vm.Restore != nil || len(w.Newest.MissingDisks(vm)) > 0
	return hasData || len(vm.StartFailures) > 0 || v.Node(m.ID).GetDrain() != nil || w.fitsNowhere(v, vm, false)
}
