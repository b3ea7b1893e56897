package check

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/vmm"
)

// StartsInOrder is the promise of depends_on outside of a deploy.
const StartsInOrder = "a VM starts after its dependencies"

// longestWait is how long a VM waits for a dependency (docs/spec/deploy.md).
const longestWait = 5 * time.Minute

// dependenciesChecker checks that a daemon's first start of the deployed web server follows its database.
//
// A host can't know the present, so the start needs only a reason at some time since its build: the database was
// healthy on a host whose heartbeats arrived, or could not start without a user. The drill "blackout" looks at the guests instead.
type dependenciesChecker struct {
	*env
	waits      map[waitKey]*wait
	lastSeenAt map[uint64]int64 // by node id: when a server last got a heartbeat of a host with its assignments
	mayStartAt int64            // the last time at which there was such a reason
	mayStart   bool
}

// waitKey is an incarnation of a VM at one daemon.
type waitKey struct {
	daemon      *world.Daemon
	uid         string
	incarnation uint64
}

type wait struct {
	builtAt     int64 // when the first build was issued, by the clock of the world
	builtAtHost int64 // by the clock of the machine
	isOver      bool  // the daemon has had a guest, so later starts may be restarts
}

func (ck *dependenciesChecker) subscribe(w *env) {
	w.onSample("turns", 3, w.tryDependencies)
	if w.clients.Workload.Deployers == 0 {
		return
	}

	*ck = dependenciesChecker{env: w, waits: map[waitKey]*wait{}, lastSeenAt: map[uint64]int64{}}
	on(w, func(world.EntryApplied) { ck.lookAtDatabase() })
	on(w, ck.onStep)
	on(w, ck.onAction)
}

func (ck *dependenciesChecker) onStep(e world.NodeStepped) {
	switch in := e.Input.(type) {
	case core.Receive:
		if heartbeat := in.Envelope.GetHeartbeat(); heartbeat.GetEpoch() != 0 {
			ck.lastSeenAt[heartbeat.NodeId] = ck.Now
			ck.lookAtDatabase()
		}
	case core.Tick:
		if e.Daemon.Node.Leads() != 0 { // its own heartbeats don't cross the network
			ck.lastSeenAt[e.Daemon.Machine.ID] = ck.Now
		}
		ck.lookAtDatabase()
	case core.Observed:
		for _, report := range in.Reports {
			if report.Liveness == vmm.Alive {
				ck.waits[waitKey{e.Daemon, report.Instance.UID, report.Instance.Index}] = &wait{isOver: true}
			}
		}
	}
}

func (ck *dependenciesChecker) lookAtDatabase() {
	hadReason := ck.mayStart
	db := ck.Newest.VMs[deployer.DB]
	ck.mayStart = needsUser(db) || ck.isKnownAsHealthy(db)
	if hadReason || ck.mayStart {
		ck.mayStartAt = ck.Now
	}
}

// needsUser reports whether a VM, which may be nil, will not run by itself.
func needsUser(vm *logv1.VM) bool {
	if !vm.GetRun() || vm.Paused || vm.Placement.GetHeld() {
		return true
	}
	hopeless := []vocab.VMReason{vocab.NoHostFits, vocab.NoHostCan, vocab.DiskMissing}
	return vm.Status.GetFailures() >= record.CrashLoops || slices.Contains(hopeless, vocab.ReasonOf(vm.Status))
}

func (ck *dependenciesChecker) isKnownAsHealthy(vm *logv1.VM) bool {
	twoRenewals := 2 * int64(ck.Newest.Meta.Settings.RenewMs) * nanosPerMs
	isReachable := ck.Now-ck.lastSeenAt[vm.Placement.GetNodeId()] <= twoRenewals
	return isReachable && vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING && vm.Status.Replica >= logv1.ReplicaState_REPLICA_STATE_PORTLESS
}

func (ck *dependenciesChecker) onAction(e world.ActionIssued) {
	assignment := e.Action.Assignment
	machine := e.Daemon.Machine
	if deployer.ServiceOf(ck.Newest.VMByUID(assignment.GetUid())) != deployer.Web || machine.Generation != ck.Generation {
		return
	}

	key := waitKey{e.Daemon, assignment.Uid, assignment.Incarnation.GetIndex()}
	current := ck.waits[key]
	switch {
	case e.Action.Verb == vmm.Build && current == nil:
		ck.waits[key] = &wait{builtAt: ck.Now, builtAtHost: machine.BootTime()}

	case e.Action.Verb == vmm.Start && current != nil && !current.isOver:
		current.isOver = true
		ck.checks["dependencies"]++
		ck.lookAtDatabase()

		waited := time.Duration(machine.BootTime() - current.builtAtHost)
		if ck.mayStartAt < current.builtAt && !ck.Excuses(exemption.DependencyTimesOut, waited >= longestWait) {
			ck.FailRun(StartsInOrder, "%s starts %s after %v, and its database has {%v}",
				machine.Name, assignment.Name, waited, ck.Newest.VMs[deployer.DB].Status)
		}
	}
}
