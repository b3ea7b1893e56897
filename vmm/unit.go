package vmm

import (
	"math"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// Unit is the manager's state of one VM on this host.
//
// The inputs are the assignment (Want), the executor's reports (Observe) and the results of actions
// (Finish). The outputs are the next action (Plan) and the status for the cluster (Observation). A
// Unit is not stored: a restarted daemon rebuilds it from reports. All times are BOOTTIME
// nanoseconds, which are positive, so 0 stands for no time.
type Unit struct {
	UID string
	// Want is the VM's assignment; nil when the VM is not assigned here.
	Want *logv1.Assignment
	// Seen is the newest report.
	Seen Report

	// The blocking action in progress. Plan waits for its result before it issues another.
	pendingVerb Verb // 0 if no action is pending
	pendingID   uint64
	// startCancelledAt is when a Kill or an Abandon was last issued during the Start of the newest attempt, or 0.
	startCancelledAt int64

	lease          leaseState
	build          buildState
	pause          pauseState
	disks          diskState
	status         status
	migration      migration
	balloon        balloon
	dependencyWait dependencyWait

	abandonment abandonment

	whole      workload
	containers []*container // of the newest instance, if that is a pod

	pendingSnapshot string                           // uid of the Snapshot in progress
	snapshots       map[string]*logv1.SnapshotResult // results, by uid
	restoredIndex   uint64                           // index of the newest restore that must not be repeated

	attempt         uint32 // number of the newest attempt
	runGeneration   uint32 // run generation of that attempt
	restarts        uint32 // starts of that run generation that followed a failure
	backoffResetRun uint32 // run generation that last reset the backoff
	fallbackRun     uint32 // run generation that last started the fallback spec
	incarnation     uint64 // incarnation index of the newest attempt
	specGeneration  uint32 // spec generation of that attempt
	startKernel     string // Assignment.kernel of that attempt, if this daemon has issued it
	reportDeadline  int64  // deadline for its first report; 0 once reported
	exitedAttempt   uint32 // newest attempt whose exit was recorded
	removed         bool   // a Remove succeeded, and no files appeared since
	lastExit        *Exit  // how exitedAttempt ended
	exitRequested   bool   // Plan requested that exit, and not for bad health or a boot timeout
	exitForced      bool   // that exit needed a Kill
	bootingSince    int64  // since when the guest reports that it boots, or 0
	aliveAt         int64  // start of the boot timeout of the live attempt, or 0
	switchRetryAt   int64  // earliest time of the next Switch
	overdueAt       int64  // when Plan last noticed that the deadline for a report had passed, or 0
	bootTimedOut    bool   // the attempt is being killed because it never became ready
	wasFenced       bool   // the attempt is being killed because it was suspended in an epoch that has ended
	stopState
	backoff
	due      int64 // see Due
	starved  bool  // see Starved
	finished bool  // the newest Plan found that the restart policy forbids another attempt
}

const (
	milli  = 1_000_000
	second = 1_000 * milli

	// startMargin is the minimum remaining lease time for a start.
	startMargin = second
	// firstReportTimeout is how long a started attempt may go unreported.
	firstReportTimeout = 30 * second
	// bootTimeout is how long a live attempt may take to become ready.
	bootTimeout = 120 * second
	// catchUpTime is how long the executor may take after a pause of the daemon to report what has happened meanwhile.
	catchUpTime = 3 * second
	// killRetry is how long a Kill may take before it is issued again.
	killRetry = 5 * second
	// pauseRetry is the delay before a Pause or Resume without effect is repeated.
	pauseRetry = 5 * second
	// stableRun is how long an attempt must run to reset the failure count.
	stableRun = 60 * second
	// rebootPause is the minimum time between two starts of a guest that reboots.
	rebootPause = 10 * second
	// lostCopyPause is the time between two starts that find a copy lost.
	lostCopyPause = 30 * second
	// The backoff grows from the first to the last of these.
	firstBackoff = second
	lastBackoff  = 300 * second

	never = math.MaxInt64
)

// NewUnit returns a Unit without an assignment or a report.
func NewUnit(uid string) *Unit {
	u := &Unit{UID: uid}
	u.whole = workload{unit: u, subject: wholeVM{u}}
	return u
}

// Observe records a new report from the executor.
func (u *Unit) Observe(now int64, r Report) {
	u.restoredIndex = max(u.restoredIndex, r.Restored)

	// A restarted daemon has only the reports, so the counters follow them.
	if r.Liveness != Absent {
		u.attempt = max(u.attempt, r.Instance.Attempt)
		u.runGeneration = max(u.runGeneration, r.RunGeneration)
		if r.Instance.Attempt >= u.attempt {
			u.reportDeadline = 0
			u.incarnation = r.Instance.Index
			u.specGeneration = r.SpecGeneration
			u.restarts = r.Restarts
		}

		u.removed = false
		if r.Instance.Attempt > u.exitedAttempt { // this attempt has found its disks
			u.disks.missing = nil
		}
	}

	// A requested lease counts as long as an action may still give it to an instance.
	expectsInstance := u.isBusy() || u.reportDeadline != 0
	if r.Liveness == Alive {
		u.observeAlive(now, r)
		u.observePod(now, r)
		u.observeSwitch(now, r)
	} else if !expectsInstance {
		u.lease.requested = leaseBound{}
	}

	u.Seen = r
}

// observeAlive updates the times of a live instance. u.Seen is still the previous report.
func (u *Unit) observeAlive(now int64, r Report) {
	u.discountSuspension(now, r.Suspension)
	u.dependencyWait = dependencyWait{passedIn: r.Instance.Index}

	// The boot timeout begins with the first report, and again after a takeover. It also begins again while the
	// instance is ready, because an instance that exits may not be ready for a moment.
	isFirstReport := u.aliveAt == 0
	hasTakenOver := u.Seen.Incoming != 0 && r.Incoming == 0
	if isFirstReport || hasTakenOver || u.hasComeUp() {
		u.aliveAt = now
	}

	if r.Ready && u.whole.readyAt == 0 {
		u.whole.readyAt = now
	}
}

// Finish records the result of an action. Results that the unit is not waiting for are ignored.
func (u *Unit) Finish(now int64, d Done) {
	switch {
	case d.answers(u.build.id):
		u.finishBuild(now, d)
	case d.answers(u.abandonment.actionID):
		u.finishAbandon(now, d)
	case u.isBusy() && d.Action == u.pendingID:
		u.finishBlockingAction(now, d)
	default:
		for m := range u.workloads {
			m.finishProbes(now, d)
		}
	}
}

// finishBlockingAction records the result of the action that Plan waits for.
func (u *Unit) finishBlockingAction(now int64, d Done) {
	verb := u.pendingVerb
	u.pendingVerb = 0
	u.pendingID = 0

	switch verb {
	case Start, Receive:
		u.finishStart(now, d)
	case Remove:
		u.finishRemove(now, d)
	case Rebind:
		u.finishRebind(d)
	case Pause, Resume:
		u.finishPause(verb, d)
	case Snapshot:
		u.finishSnapshot(d)
	case Balloon:
		u.balloon.message = sanitizeMessage(d.Err)
	case Send, CancelMigration, TakeOver:
		u.finishMigration(verb, d)
	}
}

// Instance returns the reported instance. For an Absent VM, it returns the instance of the newest
// attempt, or attempt 0 if the assigned incarnation has had none.
func (u *Unit) Instance() shim.Instance {
	if u.Seen.Liveness != Absent {
		return u.Seen.Instance
	}
	if u.incarnation != u.Want.GetIncarnation().GetIndex() {
		return u.instanceFor(0)
	}
	return u.instanceFor(u.attempt)
}

// instanceFor returns the instance of an attempt of the assigned incarnation.
func (u *Unit) instanceFor(attempt uint32) shim.Instance {
	assigned := u.Want.GetIncarnation()
	return shim.Instance{UID: u.UID, Generation: assigned.GetGeneration(), Index: assigned.GetIndex(), Attempt: attempt}
}

// isCurrent reports whether the reported instance belongs to the assigned incarnation.
func (u *Unit) isCurrent() bool {
	assigned := u.Want.GetIncarnation()
	return u.Seen.Instance.Generation == assigned.GetGeneration() && u.Seen.Instance.Index == assigned.GetIndex()
}

// isBusy reports whether a blocking action is in progress.
func (u *Unit) isBusy() bool { return u.pendingVerb != 0 }

// isStarting reports whether a Start or a Receive is in progress, or awaits its first report.
func (u *Unit) isStarting() bool {
	return u.pendingVerb == Start || u.pendingVerb == Receive || u.reportDeadline != 0
}

// MayHaveProcess reports whether the VM has a process, or may get one from an action that was issued.
func (u *Unit) MayHaveProcess() bool { return u.Seen.Liveness == Alive || u.isStarting() }

// Idle reports whether the unit can be dropped: it has no assignment, files or pending action.
func (u *Unit) Idle() bool {
	hasAction := u.isBusy() || u.build.id != 0 || u.abandonment.actionID != 0
	return u.Want == nil && u.Seen.Liveness == Absent && !hasAction
}
