package vmm

import (
	"math"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/shim"
)

// Unit is the manager's state of one VM on this host.
//
// The inputs are the assignment (Want), the runner's reports (Observe) and the results of actions
// (Finish). The outputs are the next action (Plan) and the status for the cluster (Observation). A
// Unit is not stored: a restarted daemon rebuilds it from reports. All times are BOOTTIME
// nanoseconds, which are positive, so 0 stands for no time.
type Unit struct {
	UID string
	// Want is the VM's assignment; nil when the VM is not assigned here.
	Want *logv1.Assignment
	// Seen is the newest report.
	Seen Report

	// The blocking action in progress. Plan waits for its result before it orders another.
	pendingVerb Verb // 0 if no action is pending
	pendingID   uint64
	// startCancelledAt is when a Kill was last ordered to cancel the pending Start, or 0.
	startCancelledAt int64

	lease     leaseState
	build     buildState
	pause     pauseState
	disks     diskState
	status    status
	health    health
	migration migration
	balloon   balloon
	replica   replica

	abandonment abandonment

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
	reportDeadline  int64  // deadline for its first report; 0 once reported
	exitedAttempt   uint32 // newest attempt whose exit was recorded
	removed         bool   // a Remove succeeded, and no files appeared since
	lastExit        *Exit  // how exitedAttempt ended
	exitOrdered     bool   // Plan ordered that exit, and not for bad health or a boot timeout
	exitForced      bool   // that exit needed a Kill
	readyAt         int64  // when the live attempt became ready, or 0
	aliveAt         int64  // start of the boot timeout of the live attempt, or 0
	bootTimedOut    bool   // the attempt is being killed because it never became ready
	stopState
	failures uint32
	retryAt  int64
	due      int64 // see Due
	starved  bool  // see Starved
	finished bool  // the newest Plan found that the restart policy forbids another attempt
}

// stopState tracks the stop of the live instance.
type stopState struct {
	stopDeadline    int64  // end of the grace period; 0 unless stopping
	stopRevision    uint64 // revision of the PowerOrder that has set stopDeadline, or 0
	killedAt        int64  // when Kill was last ordered
	shutdownOrdered bool   // Stop was ordered for a shutdown of the host
}

// leaseState tracks the leases that were ordered for the instance.
type leaseState struct {
	// ordered is the loosest lease of the newest Start and the Rebinds after it. The instance may
	// have or still get that lease, regardless of the last report. A successful Rebind replaces the
	// value, and a report that the instance is gone clears it.
	ordered      leaseBound
	rebind       leaseBound // target of the newest Rebind
	rebindFailed bool       // that Rebind failed, but may still take effect
}

// buildState tracks the Builds of a VM. A Build runs concurrently with other actions, and may be for a
// newer spec than the running one.
type buildState struct {
	id        uint64        // ID of the Build in progress, or 0
	spec      spec          // spec of the newest Build
	cancelled bool          // a Kill was ordered to cancel it
	builtSpec spec          // spec of the newest successful Build
	runner    *logv1.Runner // the result of that Build
	failed    failedBuilds
}

// pauseState tracks the newest Pause or Resume.
type pauseState struct {
	ordered bool           // Pause was ordered more recently than Resume
	retryAt int64          // when that action may be repeated
	reason  vocab.VMReason // PauseFailed or ResumeFailed, if that action failed
	message string         // why it failed
}

// diskState tracks the problems of the VM's volumes on this host.
type diskState struct {
	missing     []string // Done.Missing of the newest start
	fullVolumes []string // see FullVolumes
}

// status is what Observation reports to the cluster.
type status struct {
	phase       logv1.Phase
	reason      vocab.VMReason
	message     string
	exitCode    int32
	lastFailure *logv1.Failure // the newest failed attempt; replaced, never modified
}

// failedBuilds has the error and backoff of builds that failed while an older spec was running or
// available as a fallback.
type failedBuilds struct {
	message string
	count   uint32
	retryAt int64
}

// leaseBound is the class and length of the lease that limits how long a VM may run.
type leaseBound struct {
	class logv1.LeaseClass
	ms    uint32
}

// loosestBound returns a bound that lets a VM run at least as long as both a and b.
func loosestBound(a, b leaseBound) leaseBound {
	return leaseBound{min(a.class, b.class), max(a.ms, b.ms)}
}

// assignedLease returns the lease that the assignment requires.
func (u *Unit) assignedLease() leaseBound { return leaseBound{u.Want.GetLease(), u.Want.GetLeaseMs()} }

// spec identifies the subject of a Build: one spec generation of one incarnation.
type spec struct {
	index      uint64
	generation uint32
}

func (u *Unit) assignedSpec() spec {
	return spec{u.Want.GetIncarnation().GetIndex(), u.Want.GetSpecGeneration()}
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
	// killRetry is how long a Kill may take before it is ordered again.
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
func NewUnit(uid string) *Unit { return &Unit{UID: uid} }

// Observe records a new report from the runner.
func (u *Unit) Observe(now int64, r Report) {
	u.restoredIndex = max(u.restoredIndex, r.Restored)
	if r.Liveness != Absent {
		u.attempt = max(u.attempt, r.Instance.Attempt)
		u.runGeneration = max(u.runGeneration, r.RunGeneration)
		if r.Instance.Attempt >= u.attempt {
			u.reportDeadline = 0
			u.incarnation = r.Instance.Index
			u.specGeneration = r.SpecGeneration
			u.restarts = r.Restarts
		}
	}
	if r.Liveness != Alive && u.pendingVerb == 0 && u.reportDeadline == 0 {
		u.lease.ordered = leaseBound{}
	}
	// An instance that exits may not be ready for a moment, which must not look like a boot timeout.
	if r.Liveness == Alive && (u.aliveAt == 0 || u.Seen.Ready || u.Seen.Incoming != 0 && r.Incoming == 0) {
		u.aliveAt = now
	}
	if r.Liveness == Alive && r.Ready && u.readyAt == 0 {
		u.readyAt = now
	}
	if r.Liveness != Absent {
		u.removed = false
	}
	if r.Liveness != Absent && r.Instance.Attempt > u.exitedAttempt { // this attempt has found its disks
		u.disks.missing = nil
	}
	u.Seen = r
}

// Finish records the result of an action. Results that the unit is not waiting for are ignored.
func (u *Unit) Finish(now int64, d Done) {
	if u.build.id != 0 && d.Action == u.build.id {
		u.finishBuild(now, d)
		return
	}
	if u.replica.inspectID != 0 && d.Action == u.replica.inspectID {
		u.finishInspect(now, d)
		return
	}
	if u.health.probeID != 0 && d.Action == u.health.probeID {
		u.finishProbe(now, d)
		return
	}
	if u.abandonment.actionID != 0 && d.Action == u.abandonment.actionID {
		u.finishAbandon(now, d)
		return
	}
	if d.Action != u.pendingID || u.pendingVerb == 0 {
		return
	}
	verb := u.pendingVerb
	cancelled := u.startCancelledAt != 0
	u.pendingVerb = 0
	u.pendingID = 0
	u.startCancelledAt = 0
	switch {
	case verb == Snapshot:
		u.finishSnapshot(d)
	case verb == Rebind:
		u.lease.rebindFailed = d.Err != ""
		if !u.lease.rebindFailed {
			u.lease.ordered = u.lease.rebind
		}
	case verb == Pause || verb == Resume:
		u.pause.reason = ""
		u.pause.message = ""
		if d.Err != "" {
			u.pause.reason = vocab.PauseFailed
			if verb == Resume {
				u.pause.reason = vocab.ResumeFailed
			}
			u.pause.message = sanitizeMessage(d.Err)
		}
	case verb == Balloon:
		u.balloon.message = sanitizeMessage(d.Err)
	case d.Err == "" && verb == Remove:
		u.removed = true
	case verb == Send, verb == Unsend, verb == TakeOver:
		u.finishMigration(verb, d)
	case d.Err == "" && (verb == Start || verb == Receive):
		if u.Seen.Liveness == Absent || u.Seen.Instance.Attempt < u.attempt {
			u.reportDeadline = now + firstReportTimeout
		}
	case verb == Start || verb == Receive:
		if u.Seen.Liveness != Absent && u.Seen.Instance.Attempt >= u.attempt {
			return // the attempt was reported, so a report will show its exit
		}
		u.exitedAttempt = u.attempt
		u.exitOrdered = cancelled
		u.exitForced = false
		u.lastExit = &Exit{Code: 1, Reason: vocab.StartFailed, Message: d.Err}
		if cancelled {
			return
		}
		u.disks.missing = d.Missing
		if len(d.Missing) > 0 {
			u.lastExit.Reason = vocab.DiskMissing
		}
		u.recordFailedAttempt(now)
	case verb == Remove:
		u.retryAt = now + second
		u.setStatus(logv1.Phase_PHASE_DELETING, vocab.RemoveFailed, d.Err)
	}
}

// finishBuild records the result of a Build. A failed build fails the VM only if no older spec is
// running or can be started.
func (u *Unit) finishBuild(now int64, d Done) {
	cancelled := u.build.cancelled
	u.build.id = 0
	u.build.cancelled = false
	switch {
	case cancelled:
		if u.Seen.Liveness != Alive {
			u.setStatus(logv1.Phase_PHASE_PENDING, vocab.Cancelled, "the build or download was cancelled")
		}
	case d.Err == "":
		u.build.builtSpec = u.build.spec
		u.build.runner = d.Runner
		u.build.failed = failedBuilds{}
	case u.Seen.Liveness == Alive || u.fallbackSpec() != nil:
		u.build.failed.count++
		u.build.failed.message, u.build.failed.retryAt = sanitizeMessage(d.Err), now+backoffDelay(u.UID, u.build.failed.count)
	default:
		u.failWithBackoff(now, vocab.BuildFailed, d.Err)
	}
}

// recordFailedAttempt stores the newest exit as the last failure, and begins the backoff.
func (u *Unit) recordFailedAttempt(now int64) {
	u.status.lastFailure = &logv1.Failure{
		Attempt: u.exitedAttempt, Reason: string(u.lastExit.Reason), Message: sanitizeMessage(u.lastExit.Message), ExitCode: u.lastExit.Code,
	}
	u.failWithBackoff(now, u.lastExit.Reason, u.lastExit.Message)
}

// failWithBackoff counts a failure, sets the phase to Failed and schedules the next try.
func (u *Unit) failWithBackoff(now int64, reason vocab.VMReason, message string) {
	u.failures++
	u.retryAt = now + backoffDelay(u.UID, u.failures)
	u.setStatus(logv1.Phase_PHASE_FAILED, reason, message)
}

func (u *Unit) setStatus(phase logv1.Phase, reason vocab.VMReason, message string) {
	u.status.message = sanitizeMessage(message)
	u.status.phase = phase
	u.status.reason = reason
}

// maxMessageLen limits a message in bytes, because messages are replicated.
const maxMessageLen = 4096

// sanitizeMessage truncates s and replaces invalid UTF-8, which protobuf rejects.
func sanitizeMessage(s string) string {
	if len(s) > maxMessageLen {
		s = s[:maxMessageLen]
	}
	return strings.ToValidUTF8(s, "?")
}

// backoffDelay returns a delay that doubles with each failure. A jitter of ±10% is derived from the
// arguments.
func backoffDelay(uid string, failures uint32) int64 {
	d := int64(firstBackoff) << min(failures-1, 20)
	d = min(d, lastBackoff)
	h := uint32(2166136261)
	for i := range len(uid) {
		h = (h ^ uint32(uid[i])) * 16777619
	}
	h = (h ^ failures) * 16777619
	const steps = 1000
	return d - d/10 + int64(h%steps)*(d/5)/steps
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

func (u *Unit) instanceFor(attempt uint32) shim.Instance {
	i := u.Want.GetIncarnation()
	return shim.Instance{UID: u.UID, Generation: i.GetGeneration(), Index: i.GetIndex(), Attempt: attempt}
}

// Idle reports whether the unit can be dropped: it has no assignment, files or pending action.
func (u *Unit) Idle() bool {
	hasAction := u.pendingVerb != 0 || u.build.id != 0 || u.abandonment.actionID != 0
	return u.Want == nil && u.Seen.Liveness == Absent && !hasAction
}

// neverRun reports whether the VM has never run on this host, has no process and is not being
// started.
func (u *Unit) neverRun() bool {
	return u.pendingVerb != Start && u.pendingVerb != Receive && u.reportDeadline == 0 &&
		(u.Seen.Liveness == Absent || u.Seen.Liveness == Down && u.Seen.NeverRun)
}

// shouldRemove reports whether the VM must be removed. With UnlessRun, the order applies only to a
// VM that has never run here.
func (u *Unit) shouldRemove() bool {
	return u.Want.GetRemove() && (!u.Want.UnlessRun || u.neverRun())
}

// Removed reports whether the VM was to be removed, and nothing of it is left.
func (u *Unit) Removed() bool {
	return u.shouldRemove() && u.Seen.Liveness == Absent && u.pendingVerb == 0 && u.build.id == 0 && u.removed
}

// effectiveLease returns the loosest lease that the VM has or may get, from a pending action or from
// a start now.
func (u *Unit) effectiveLease() leaseBound {
	l := u.assignedLease()
	if u.Seen.Liveness == Alive {
		l = leaseBound{u.Seen.Lease, max(u.Seen.LeaseMs, u.Seen.PendingLeaseMs)}
	}
	if u.lease.ordered.class != 0 {
		l = loosestBound(l, u.lease.ordered)
	}
	l.class = max(l.class, logv1.LeaseClass_LEASE_CLASS_NONE)
	return l
}

// MayUseOtherLease reports whether an instance may have or get another lease page than that of the
// assignment.
func (u *Unit) MayUseOtherLease() bool {
	if u.pendingVerb == Start || u.pendingVerb == Receive || u.pendingVerb == Rebind || u.reportDeadline != 0 {
		return true
	}
	return u.Seen.Liveness == Alive && (u.lease.rebindFailed || u.Seen.PendingLeaseMs != 0 || u.Seen.LeaseMs != u.Want.GetLeaseMs() ||
		u.effectiveLease() != u.assignedLease())
}

// Observation returns the VM's status for the cluster. The caller sets Sequence.
func (u *Unit) Observation() *logv1.Observation {
	lease := u.effectiveLease()
	o := &logv1.Observation{
		Uid: u.UID, Incarnation: u.Want.GetIncarnation(), Attempt: u.attempt,
		Phase: u.status.phase, Reason: string(u.status.reason), Message: u.status.message, ExitCode: u.status.exitCode, Failures: u.failures,
		Lease: lease.class, LeaseMs: lease.ms, Removed: u.Removed(), AssignmentRevision: u.Want.GetRevision(),
		BuildMessage: u.build.failed.message, Health: u.health.state, HealthMessage: u.health.message,
		Migration: u.migrationReport(), LastFailure: u.status.lastFailure, Replica: u.replicaState(),
		Snapshots: u.snapshotResults(), Restored: u.restoredIndex, NeverRun: u.neverRun(), Finished: u.finished,
	}
	if u.isAbandoned() {
		o.Removed = true
	}
	// Report the observed spec, not the ordered one. The cluster releases the previous spec's resources
	// in response, and an order is lost if the daemon crashes.
	if u.Seen.Liveness != Absent && u.Seen.Instance.Index == u.Want.GetIncarnation().GetIndex() {
		o.SpecGeneration = u.Seen.SpecGeneration
	}
	if u.Seen.Liveness == Alive {
		o.BootedMemoryMib = u.Seen.BootMiB
		o.MemoryMib = u.Seen.MemoryMiB
		o.MemoryMessage = u.balloon.message
		o.FromTemplate = u.Seen.FromTemplate
		o.Boot = u.Seen.Boot
	} else if u.finished || u.Seen.HandedOver != 0 { // a finished guest may never have booted, and a target continues from this report
		o.Boot = u.Seen.Boot
	}
	switch {
	case u.build.builtSpec == u.assignedSpec():
		o.BuiltGeneration = u.build.builtSpec.generation
		o.Runner = u.build.runner
	case o.SpecGeneration == u.Want.GetSpecGeneration():
		o.BuiltGeneration = o.SpecGeneration // a spec that has run was built
	}
	return o
}
