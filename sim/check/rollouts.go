package check

import (
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// The promises about the changes of deploys.
const (
	NoMix      = "two deploys of a project don't mix"
	OneAtATime = "a deploy stops a healthy replica only when those that it has restarted are healthy"
)

// rolloutsChecker follows the changes of deploys in the log.
type rolloutsChecker struct {
	lockSession uint64 // of the newest change
	// By uid: the last restart after which a replica has not been healthy yet, and the entry since which it is healthy.
	restarts     map[string]endedStart
	healthySince map[string]uint64
	restartedBy  map[string]uint64          // by uid: the session
	sources      map[uint64]deployer.Source // by session, except for rollbacks
}

func (ck *rolloutsChecker) subscribe(w *env) {
	w.eachGeneration(func() { *ck = rolloutsChecker{} })
	w.onGap(ck.loadState)
	on(w, ck.onPlanned)
	on(w, func(e world.EntryApplied) {
		if ck.checkEntry(w.World, w.access.acceptedCommand(e.Changes)) {
			w.checks["rollouts"]++
		}
	})
}

// onPlanned records the source of a deploy.
func (ck *rolloutsChecker) onPlanned(e deployer.Planned) {
	if ck.sources == nil {
		ck.sources = map[uint64]deployer.Source{}
	}
	if !e.Options.Rollback {
		ck.sources[e.LockSession] = e.Source
	}
}

// isSurplus reports whether the source of the newest deploy lacks a replica that an earlier one has restarted.
// The deploy deletes that replica last, and can't wait for it.
func (ck *rolloutsChecker) isSurplus(vm *logv1.VM) bool {
	suffix := vm.Name[strings.LastIndexByte(vm.Name, '-')+1:]
	number, _ := strconv.Atoi(suffix)
	source, known := ck.sources[ck.lockSession]
	isLeftOut := known && number > int(source.Replicas)
	return isLeftOut && ck.restartedBy[vm.Uid] != ck.lockSession
}

// endedStart is the start that a deploy has ended.
type endedStart struct {
	attempt     uint32
	incarnation uint64
}

func startOf(vm *logv1.VM) endedStart {
	return endedStart{vm.Status.GetAttempt(), placedAt(vm)}
}

// loadState forgets the restarts, after entries that the checker has not seen.
func (ck *rolloutsChecker) loadState(*cluster.State) { ck.restarts = nil }

// checkEntry checks the newest entry, and reports whether a deploy has sent it. cmd is its accepted command, or nil.
func (ck *rolloutsChecker) checkEntry(w *world.World, cmd *logv1.Command) bool {
	if ck.restarts == nil {
		ck.restarts = map[string]endedStart{}
		ck.healthySince = map[string]uint64{}
		ck.restartedBy = map[string]uint64{}
	}

	lockSession := cmd.GetIfSession()
	if cmd.GetRecordBackup() != nil { // this session is not that of a deploy
		lockSession = 0
	}
	if lockSession != 0 && lockSession < ck.lockSession {
		w.FailRun(NoMix, "index %d: the deploy %d changes the project after the deploy %d has done so", w.Newest.Index, lockSession, ck.lockSession)
	}
	ck.lockSession = max(ck.lockSession, lockSession)

	for _, change := range w.Newest.ChangedVMs {
		vm := change.New
		if deployer.ServiceOf(vm) != deployer.Web {
			continue
		}

		if restartsVM(cmd, vm.Name) {
			// A replica that was down at the plan comes first, whatever the others do.
			if since := ck.healthySince[vm.Uid]; since != 0 && since < lockSession {
				ck.checkOthers(w, vm, cmd)
			}
			ck.restarts[vm.Uid] = startOf(vm)
			ck.restartedBy[vm.Uid] = lockSession
		}
		ck.followHealth(&w.Newest, vm)
	}
	ck.followHosts(&w.Newest)
	return lockSession != 0
}

// restartsVM reports whether a command, which may be nil, is one with which a deploy restarts a VM.
func restartsVM(cmd *logv1.Command, name string) bool {
	update := cmd.GetUpdateVm()
	if update.GetRestart() && update.Name == name {
		return true
	}
	return cmd.GetRollbackVm().GetName() == name || cmd.GetPower().GetName() == name
}

// followHosts calls followHealth for the replicas on the hosts that the newest entry has changed.
func (ck *rolloutsChecker) followHosts(latest *newest.State) {
	if len(latest.ChangedNodes) == 0 {
		return
	}
	for _, vm := range world.SortedValues(latest.VMs) {
		if deployer.ServiceOf(vm) == deployer.Web && slices.Contains(latest.ChangedNodes, vm.Placement.GetNodeId()) {
			ck.followHealth(latest, vm)
		}
	}
}

// followHealth records since when a replica is healthy. The health of the start that a restart ends does not count.
func (ck *rolloutsChecker) followHealth(latest *newest.State, vm *logv1.VM) {
	ended, isRestarted := ck.restarts[vm.Uid]
	showsEndedStart := isRestarted && ended == startOf(vm)
	if !isReportedHealthy(vm) || showsEndedStart {
		delete(ck.healthySince, vm.Uid)
		return
	}

	delete(ck.restarts, vm.Uid)
	switch {
	case !fit.Responds(latest.Nodes[vm.Placement.GetNodeId()]): // the report may be outdated, and a deploy sees the VM as down
		delete(ck.healthySince, vm.Uid)
	case ck.healthySince[vm.Uid] == 0:
		ck.healthySince[vm.Uid] = latest.Index
	}
}

func isReportedHealthy(vm *logv1.VM) bool {
	return vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING && vm.Status.Health == logv1.HealthState_HEALTH_STATE_HEALTHY
}

// checkOthers checks the replicas beside one that is restarted. The source may allow several restarts at a time, except for rollbacks.
func (ck *rolloutsChecker) checkOthers(w *world.World, vm *logv1.VM, cmd *logv1.Command) {
	allowed := max(ck.sources[ck.lockSession].Update.Parallelism, 1) - 1
	if cmd.GetRollbackVm() != nil {
		allowed = 0
	}

	for _, other := range world.SortedValues(w.Newest.VMs) {
		_, isRestarting := ck.restarts[other.Uid]
		if !isRestarting || other.Uid == vm.Uid {
			continue
		}
		if other.Deleting || w.Excuses(exemption.SurplusReplica, ck.isSurplus(other)) { // the deploy can't wait for such a replica
			continue
		}
		wasStoppedSinceEarlierDeploy := !other.Run && ck.restartedBy[other.Uid] != ck.lockSession
		if w.Excuses(exemption.DeployOfStoppedVM, wasStoppedSinceEarlierDeploy) {
			continue
		}

		if allowed == 0 {
			w.FailRun(OneAtATime, "index %d: %s is restarted, and %s has not been healthy since its restart",
				w.Newest.Index, vm.Name, other.Name)
		}
		allowed--
	}
}
