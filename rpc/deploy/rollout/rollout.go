package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// VolumeDeletionMs limits the wait for all deleted volumes. A host that is down deletes its files only when it returns.
const VolumeDeletionMs = 30_000

const (
	// defaultMonitorMs is how long a program without a health check must run before it counts as up.
	defaultMonitorMs = 3000
	// headStartMs limits the wait for a dependency that only has to start. The dependency may need the waiting service.
	headStartMs = 15_000
	pollMs      = 200
)

// Step is what the caller does next: report the events, wait for PauseMs, and send the request.
type Step struct {
	Events  []Event
	PauseMs int64
	// Request is nil at the end. The caller gives a WaitVMRequest a short timeout, and shows the log of a StreamVMLogsRequest.
	Request proto.Message
	// Repeated means that the request continues the wait of the last step.
	Repeated bool
}

// Event is a line for the user. Text continues a sentence that begins with the name of the VM, or of a volume.
type Event struct {
	VM, Text string
	Problem  bool
}

// Result is the answer to the request of a step. If the outcome of a change is unknown, the caller ends the rollout instead.
type Result struct {
	// NowMs is the time of a monotonic clock.
	NowMs int64
	// VM is the answer to a request about a VM. With TimedOut, it is the VM's present state, or nil.
	VM *blixardv1.VM
	// TimedOut means that the condition of a wait does not hold yet, or that the volume of a GetVolumeRequest may still exist.
	TimedOut bool
	Err      error
	// Batch has a result for each request of a BatchCreateVMsRequest, which may be of any size.
	Batch []Result
}

// Rollout is the state of the execution of a plan.
type Rollout struct {
	// Failure is set from the first failure on. The remaining steps then recover from it.
	Failure *Error

	plan      *Plan
	tasks     []task
	sent      int // how many of the first tasks are in progress
	committed bool
	vms       map[*Change]*progress
	events    []Event
	failed    *Change
	deletedMs *int64 // when the wait for deleted volumes began
}

// progress is what a rollout has seen of one VM.
type progress struct {
	// changed is the answer to the last own change, whose revision protects the changes of other users. seen may be newer.
	changed, seen                          *blixardv1.VM
	submitted, restarted, reverted, isDone bool
	// The times of the last order, of the first sight of its hypervisor, and since which the start upStart is up.
	orderedMs    int64
	runsMs, upMs *int64
	upStart      uint32
}

// New returns a rollout before its first step. The rollout does not change the plan.
func New(p *Plan) *Rollout {
	r := &Rollout{plan: p, tasks: p.tasks(), vms: map[*Change]*progress{}}
	for _, c := range p.Changes() {
		r.vms[c] = &progress{changed: c.Before, seen: c.Before}
	}
	return r
}

// Next takes the result of the last step, and returns the next one. The first result is empty, and its time is 0.
func (r *Rollout) Next(res Result) (step Step) {
	if r.sent > 0 && r.tasks[0].creates() {
		r.judgeBatch(res)
	} else if r.sent > 0 {
		t := r.tasks[0]
		done, err := r.judge(t, res)
		if !done && err == nil {
			return Step{Request: r.request(t), PauseMs: pollMs, Repeated: true}
		}
		r.tasks = r.tasks[1:]
		if err != nil {
			r.fail(t, err)
		} else if t.verb == inspect {
			r.tasks = append(r.recoverVM(t.Change), r.tasks...)
		}
	}
	for r.sent = 0; len(r.tasks) > 0; r.tasks = r.tasks[1:] {
		t := r.tasks[0]
		if t.verb == commit {
			r.committed = true
		} else if t.verb == pause {
			step.PauseMs = t.group.Update.DelayMs
		} else if t.creates() {
			batch := r.nextBatch()
			step.Request = batch
			r.sent = len(batch.Requests)
			break
		} else if !r.isNeedless(t) {
			step.Request = r.request(t)
			r.sent = 1
			break
		}
	}
	step.Events = r.events
	r.events = nil
	return step
}

func (t task) creates() bool { return t.verb == submit && t.Create }

// nextBatch returns the requests of the first tasks that create VMs. No wait lies between them, so none depends on another.
func (r *Rollout) nextBatch() *blixardv1.BatchCreateVMsRequest {
	batch := &blixardv1.BatchCreateVMsRequest{}
	for i := 0; r.tasks[i].creates(); i++ { // commit comes later
		batch.Requests = append(batch.Requests, r.request(r.tasks[i]).(*blixardv1.CreateVMRequest))
	}
	return batch
}

// judgeBatch records all results before the first failure, because the recovery includes the VMs after it.
func (r *Rollout) judgeBatch(res Result) {
	sent := slices.Clone(r.tasks[:r.sent])
	errs := make([]*Error, r.sent)
	for i, t := range sent {
		one := res.Batch[i]
		one.NowMs = res.NowMs
		_, errs[i] = r.judge(t, one)
	}
	r.tasks = r.tasks[r.sent:]
	before := r.Failure
	for i, t := range sent {
		if errs[i] != nil && r.Failure == before {
			r.fail(t, errs[i])
		} else if errs[i] != nil {
			r.report(t.Change, "was not created: %v", errs[i])
		}
	}
}

func (r *Rollout) report(c *Change, format string, args ...any) {
	r.events = append(r.events, Event{VM: c.Name, Text: fmt.Sprintf(format, args...), Problem: r.Failure != nil})
}

func (r *Rollout) isNeedless(t task) bool {
	switch v := r.vms[t.Change]; t.verb {
	case restart:
		return v.changed.Status.GetRestartPending() && isRunning(v.changed)
	case remove:
		return isDeleted(v.changed)
	case awaitStarted, awaitUp, awaitStable:
		return !shouldRun(v.changed) || t.group.Job && r.plan.Options.Rollback
	}
	return false
}

func (r *Rollout) request(t task) proto.Message {
	if t.Change == nil {
		return t.request
	}
	v := r.vms[t.Change]
	o := r.plan.Options
	uid := v.changed.GetUid()
	revision := v.changed.GetRevision()
	switch t.verb {
	case submit:
		return r.plan.Request(t.Change)
	case restart:
		return &blixardv1.RestartVMRequest{Name: t.Name, Uid: uid, Revision: revision}
	case remove:
		keeps := t.Spec.GetImage() == nil && !(o.DeleteData && t.Delete)
		return &blixardv1.DeleteVMRequest{Name: t.Name, Uid: uid, Revision: revision, KeepDisks: keeps}
	case accept:
		return &blixardv1.UpdateVMRequest{Name: t.Name, Uid: uid, UpdateMask: append(recordMask(), t.tagMask()...),
			Labels: t.group.Labels, Annotations: t.record.accepted().annotate(r.plan.Project.Name, t.group.Annotations)}
	case inspect:
		return &blixardv1.GetVMRequest{Name: t.Name}
	case revert, unstage:
		return t.request
	}
	condition := map[verb]blixardv1.VMCondition{
		awaitSettled: blixardv1.VMCondition_VM_CONDITION_NOT_MIGRATING, awaitBuilt: blixardv1.VMCondition_VM_CONDITION_BUILT,
		awaitGone: blixardv1.VMCondition_VM_CONDITION_DELETED, awaitCopied: blixardv1.VMCondition_VM_CONDITION_COPIED,
	}[t.verb]
	if condition == 0 && o.NoBootCheck {
		condition = blixardv1.VMCondition_VM_CONDITION_STARTED
	}
	return &blixardv1.WaitVMRequest{Name: t.Name, Uid: uid, Revision: revision, Condition: cmp.Or(condition, blixardv1.VMCondition_VM_CONDITION_BOOTED)}
}

// judge records a result, and reports whether its task is done.
func (r *Rollout) judge(t task, res Result) (bool, *Error) {
	if res.Err != nil {
		return false, &Error{Cause: res.Err}
	} else if t.verb == send {
		return true, nil
	} else if t.verb == awaitVolumeGone {
		return r.judgeDeletion(t.request.(*blixardv1.GetVolumeRequest).Name, res), nil
	}
	v := r.vms[t.Change]
	v.seen = cmp.Or(res.VM, v.seen)
	switch t.verb {
	case submit, restart, revert:
		v.changed = res.VM
		v.orderedMs = res.NowMs
		v.runsMs = nil
		v.upMs = nil
		v.restarted = v.restarted || t.verb == restart || res.VM.Status.GetRestartPending()
		v.submitted = true
		v.isDone = v.isDone && t.verb == submit && !t.Update
	case unstage:
		r.report(t.Change, "was not restarted, and has its earlier spec again.")
	case remove:
		v.changed = res.VM
		v.isDone = false
	case awaitGone:
		if !res.TimedOut && !v.isDone {
			v.isDone = true
			r.report(t.Change, "deleted")
		}
	case awaitStarted, awaitUp, awaitStable:
		return r.judgeStart(t, v, res)
	}
	return !res.TimedOut, nil
}

// judgeDeletion reports whether the wait for a deleted volume has ended.
func (r *Rollout) judgeDeletion(volume string, res Result) bool {
	r.deletedMs = cmp.Or(r.deletedMs, &res.NowMs)
	isLate := res.TimedOut && res.NowMs-*r.deletedMs >= VolumeDeletionMs
	if isLate {
		r.events = append(r.events, Event{VM: volume, Text: "is still being deleted; 'blixard volume get " + volume + "' shows why.", Problem: true})
	}
	return isLate || !res.TimedOut
}

// judgeStart reports whether a VM has come as far as a task requires, or returns why it will not.
func (r *Rollout) judgeStart(t task, v *progress, res Result) (bool, *Error) {
	o := r.plan.Options
	st := v.seen.Status
	problem := func(what, why string) (bool, *Error) {
		return false, &Error{What: "VM " + t.Name + " " + what, Why: why}
	}
	if res.TimedOut {
		v.upMs = nil
		if isRunning(res.VM) && st.ObservedRevision >= v.changed.Revision {
			v.runsMs = cmp.Or(v.runsMs, &res.NowMs)
			if st.Boot != nil && res.NowMs-*v.runsMs > o.BootTimeoutMs {
				return problem(fmt.Sprintf("has not booted within %gs (--boot-timeout)", float64(o.BootTimeoutMs)/1000), st.Message)
			}
		}
		return false, nil
	}
	units := filter(st.Boot.GetFailedUnits(), func(unit string) bool { return !slices.Contains(t.record.FailedUnits, unit) })
	hasEnded := st.Phase == blixardv1.VMPhase_VM_PHASE_STOPPED
	switch {
	case t.verb == awaitStarted: // the program of an image starts some time after its hypervisor
		v.runsMs = cmp.Or(v.runsMs, &res.NowMs)
		return t.Spec.GetImage() == nil || !isRunning(v.seen) || isServing(v.seen) || res.NowMs-*v.runsMs >= headStartMs, nil
	case len(units) > 0 && t.isInRelease() && !o.NoBootCheck && !o.AllowFailedUnits:
		return problem("has booted, but units have failed", strings.Join(units, ", ")+" (--allow-failed-units accepts that)")
	case hasEnded && !t.group.Job && !isNix(t.Spec) && (v.seen.Spec.Health.GetCommand() != nil || t.Restart && isRunning(t.Before)):
		return problem("has ended, and is not restarted", st.Message)
	case hasEnded:
	case t.group.Job:
		return false, nil
	case st.Health == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY:
		return problem("is unhealthy", st.HealthMessage)
	case !isServing(v.seen):
		v.upMs = nil
		return false, nil
	}
	if v.upMs == nil || v.upStart != st.StartCount {
		v.upMs = &res.NowMs
		v.upStart = st.StartCount
	}
	if t.verb == awaitUp || v.isDone || !t.isInRelease() && !t.Down {
		return true, nil
	}
	if r.hasStartedTooEarly(t.Change, v) {
		s := &schedule{}
		s.add(filter([]*Change{t.Change}, func(c *Change) bool { return isNix(c.Spec) }), awaitBuilt)
		s.add([]*Change{t.Change}, restart, awaitUp, awaitStable)
		r.tasks = slices.Insert(r.tasks, 1, s.tasks...)
		return true, nil
	}
	monitor := t.group.Update.MonitorMs
	if st.Health == 0 && !isNix(t.Spec) {
		monitor = cmp.Or(monitor, defaultMonitorMs)
	}
	v.isDone = hasEnded || res.NowMs-*v.upMs >= monitor
	if v.isDone && v.reverted {
		r.report(t.Change, "was rolled back to generation %d, and %s", t.record.From, r.describeStart(v, "is "))
	} else if v.isDone {
		r.report(t.Change, "%s", r.describeStart(v, ""))
	}
	return v.isDone, nil
}

// hasStartedTooEarly reports whether a VM had not started at the time of the plan, and then did so before it got its new spec.
func (r *Rollout) hasStartedTooEarly(c *Change, v *progress) bool {
	started := v.seen.Status.Generation
	return c.Before.GetStatus().GetGeneration() == 0 && v.submitted && !v.restarted && r.Failure == nil && started != 0 && started < v.changed.Generation
}

// describeStart returns what is known about a VM that is up. The copula precedes an adjective.
func (r *Rollout) describeStart(v *progress, copula string) string {
	st := v.seen.Status
	seconds := (*v.upMs - v.orderedMs + 500) / 1000
	switch on := " on " + st.Node; {
	case st.Phase == blixardv1.VMPhase_VM_PHASE_STOPPED:
		return "has run" + on + ", and has ended."
	case !isNix(v.seen.Spec) && st.Health != 0:
		return fmt.Sprintf("%shealthy after %d s", copula, seconds)
	case !isNix(v.seen.Spec):
		return fmt.Sprintf("%srunning after %d s, without a health check", copula, seconds)
	case r.plan.Options.NoBootCheck:
		return "has started" + on + "; its boot was not checked."
	case st.Boot == nil:
		return "has started" + on + "; its boot can't be checked, because the guest lacks Blixard's NixOS module or a serial console."
	case len(st.Boot.FailedUnits) > 0:
		return "has booted" + on + "; failed units: " + strings.Join(st.Boot.FailedUnits, ", ")
	default:
		return "has booted" + on + "."
	}
}
