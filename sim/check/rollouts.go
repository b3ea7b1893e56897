package check

import (
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/world"
)

// The promises about the changes of deploys.
const (
	NoMix      = "two deploys of a project don't mix"
	OneAtATime = "a deploy stops a healthy replica only when those that it has restarted are healthy"
)

// rolloutsChecker follows the changes of deploys in the log.
type rolloutsChecker struct {
	session uint64 // of the newest change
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
		ck.sources[e.Session] = e.Source
	}
}

// isSurplus reports whether the source of the newest deploy lacks a replica that an earlier one has restarted.
// The deploy deletes that replica last, and can't wait for it.
func (ck *rolloutsChecker) isSurplus(vm *logv1.VM) bool {
	number, _ := strconv.Atoi(vm.Name[strings.LastIndexByte(vm.Name, '-')+1:])
	wanted, known := ck.sources[ck.session]
	return known && number > int(wanted.Replicas) && ck.restartedBy[vm.Uid] != ck.session
}

// endedStart is the start that a deploy has ended.
type endedStart struct {
	attempt     uint32
	incarnation uint64
}

func startOf(vm *logv1.VM) endedStart {
	return endedStart{vm.Status.GetAttempt(), vm.Placement.GetIncarnation().GetIndex()}
}

// loadState forgets the restarts, after entries that the checker has not seen.
func (ck *rolloutsChecker) loadState(*cluster.State) { ck.restarts = nil }

// checkEntry checks the newest entry, and reports whether a deploy has sent it. cmd is its accepted command, or nil.
func (ck *rolloutsChecker) checkEntry(w *world.World, cmd *logv1.Command) bool {
	n := &w.Newest
	session := cmd.GetIfSession()
	if ck.restarts == nil {
		ck.restarts = map[string]endedStart{}
		ck.healthySince = map[string]uint64{}
		ck.restartedBy = map[string]uint64{}
	}
	if session != 0 && session < ck.session {
		w.FailRun(NoMix, "index %d: the deploy %d changes the project after the deploy %d has done so", n.Index, session, ck.session)
	}
	ck.session = max(ck.session, session)
	for _, c := range n.ChangedVMs {
		vm := c.New
		if deployer.ServiceOf(vm) != deployer.Web {
			continue
		}
		if cmd.GetUpdateVm().GetRestart() && cmd.GetUpdateVm().Name == vm.Name ||
			cmd.GetRollbackVm().GetName() == vm.Name || cmd.GetPower().GetName() == vm.Name {
			if since := ck.healthySince[vm.Uid]; since != 0 && since < session { // a replica that was down at the plan comes first
				ck.checkOthers(w, vm, cmd)
			}
			ck.restarts[vm.Uid] = startOf(vm)
			ck.restartedBy[vm.Uid] = session
		}
		ended, isRestarted := ck.restarts[vm.Uid]
		if !isReportedHealthy(vm) || isRestarted && ended == startOf(vm) {
			delete(ck.healthySince, vm.Uid)
		} else if delete(ck.restarts, vm.Uid); ck.healthySince[vm.Uid] == 0 {
			ck.healthySince[vm.Uid] = n.Index
		}
	}
	return session != 0
}

func isReportedHealthy(vm *logv1.VM) bool {
	return vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING && vm.Status.Health == logv1.HealthState_HEALTH_STATE_HEALTHY
}

// checkOthers checks the replicas beside one that is restarted. The source may allow several restarts at a time, except for rollbacks.
func (ck *rolloutsChecker) checkOthers(w *world.World, vm *logv1.VM, cmd *logv1.Command) {
	allowed := max(ck.sources[ck.session].Update.Parallelism, 1) - 1
	if cmd.GetRollbackVm() != nil {
		allowed = 0
	}
	for _, other := range world.SortedValues(w.Newest.VMs) {
		if _, waits := ck.restarts[other.Uid]; !waits || other.Uid == vm.Uid || other.Deleting || ck.isSurplus(other) {
			continue
		} else if allowed == 0 {
			w.FailRun(OneAtATime, "index %d: %s is restarted, and %s has not been healthy since its restart", w.Newest.Index, vm.Name, other.Name)
		}
		allowed--
	}
}
