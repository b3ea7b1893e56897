package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// VolumeDeletionMs limits the wait for all deleted volumes. A host that is down deletes its files only when it returns.
const VolumeDeletionMs = 30_000

const (
	// defaultMonitorMs is how long a program without a health check must run before it counts as up.
	defaultMonitorMs = 3000
	// headStartMs limits the wait for a dependency that only has to start. The dependency may need the waiting service.
	headStartMs = 15_000
	// minAddressWaitMs is how long even a fast guest may lack its address after it has booted.
	minAddressWaitMs = 30_000
	pollMs           = 200
)

// Step is what the caller does next: report the events, wait for PauseMs, and send the request.
type Step struct {
	Events  []Event
	PauseMs int64
	// Request is nil at the end. The caller gives a WaitVMRequest a short timeout, and shows the log of a StreamVMLogsRequest.
	Request proto.Message
	// Repeated means that the request continues the wait of the last step.
	Repeated bool
	// Preview is set for the GetVMRequest that follows the build of a NixOS VM. The caller may show what the
	// new system changes, and returns an error if the guest rejects the switch to it.
	Preview *Change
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
	// VM is the answer to a request about a VM. After a wait that has timed out or failed, it is the VM's present state, or nil.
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
	left      []*Change // that the recovery has not rolled back
	deletedMs *int64    // when the wait for deleted volumes began

	// Only the assertions in invariants.go use these fields.
	restarting   []*Change // the replicas whose restart has begun
	siblingsRead []*Change // by the last tasks, if those were all checkSibling
}

// progress is what a rollout has seen of one VM.
type progress struct {
	changed *blixardv1.VM // the answer to the last own change, whose revision protects the changes of other users
	seen    *blixardv1.VM // the newest answer of any kind

	submitted bool // the rollout has changed the VM
	restarted bool // the rollout has requested a restart
	reverted  bool // the recovery has rolled the VM back
	unstaged  bool // the recovery has given the VM its spec back before a restart
	isDone    bool // the VM has passed its checks, or is gone

	wasFoundUp bool // by the inspection of the recovery

	requestedMs int64  // the time of the last request
	runsMs      *int64 // the first sight of the hypervisor since then, or nil
	upMs        *int64 // since when the start with the number upStart is up, or nil
	upStart     uint32
	offlineMs   *int64 // since when the booted guest lacks an address, or nil
}

// New returns a rollout before its first step. The rollout does not change the plan.
func New(p *Plan) *Rollout {
	r := &Rollout{plan: p, tasks: p.tasks(), vms: map[*Change]*progress{}}
	for _, c := range p.Changes() {
		for _, part := range append(c.Containers(), c) {
			r.vms[part] = &progress{changed: part.Before, seen: part.Before}
		}
	}
	return r
}

// Next takes the result of the last step, and returns the next one. The first result is empty, and its time is 0.
func (r *Rollout) Next(res Result) Step {
	if r.sent > 0 {
		if done := r.takeResult(res); !done {
			return Step{Request: r.request(r.tasks[0]), PauseMs: pollMs, Repeated: true}
		}
	}

	step := r.beginTasks()
	step.Events = r.events
	r.events = nil
	return step
}

// IsCommitted reports whether all VMs have passed their checks, so that a failure undoes nothing.
func (r *Rollout) IsCommitted() bool { return r.committed }

// takeResult records the result of the tasks in progress, and reports whether they have ended.
func (r *Rollout) takeResult(res Result) bool {
	t := r.tasks[0]
	if t.isCreation() {
		r.judgeBatch(res)
		return true
	}

	done, err := r.judge(t, res)
	if !done && err == nil {
		return false
	}

	r.tasks = r.tasks[1:]
	switch {
	case err != nil && r.toleratesFailure(t, res.VM):
		r.continueWithout(t.Change, err)
	case err != nil:
		r.fail(t, res.VM, err)
	case t.verb == inspect:
		r.vms[t.Change].wasFoundUp = isUp(r.vms[t.Change].seen)
		r.tasks = append(r.recoverVM(t.Change), r.tasks...)
	}
	return true
}

// beginTasks completes the first tasks that need no request, and returns the step for the next ones.
func (r *Rollout) beginTasks() (step Step) {
	r.sent = 0
	for len(r.tasks) > 0 {
		t := r.tasks[0]
		if violation := r.findViolation(t); violation != "" {
			r.stopAtViolation(violation)
			return Step{}
		}

		switch {
		case t.verb == commit:
			r.committed = true
		case t.verb == pause:
			step.PauseMs = t.group.Update.DelayMs
		case t.isCreation():
			batch := r.nextBatch()
			step.Request = batch
			r.sent = len(batch.Requests)
			return step
		case !r.isNeedless(t):
			step.Request = r.request(t)
			if t.verb == preview {
				step.Preview = t.Change
			}
			r.sent = 1
			return step
		}
		r.tasks = r.tasks[1:]
	}
	return step
}

func (t task) isCreation() bool { return t.verb == submit && t.Creates() }

// nextBatch returns the requests of the first tasks that create VMs. No wait lies between them, so none depends on another.
func (r *Rollout) nextBatch() *blixardv1.BatchCreateVMsRequest {
	batch := &blixardv1.BatchCreateVMsRequest{}
	for i := 0; i < len(r.tasks) && r.tasks[i].isCreation(); i++ {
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

	failureBefore := r.Failure
	for i, t := range sent {
		if errs[i] == nil {
			continue
		}
		if r.Failure == failureBefore {
			r.fail(t, nil, errs[i])
		} else {
			r.report(t.Change, "was not created: %v", errs[i])
		}
	}
}

func (r *Rollout) report(c *Change, format string, args ...any) {
	r.events = append(r.events, Event{VM: c.Name, Text: fmt.Sprintf(format, args...), Problem: r.Failure != nil})
}

// isNeedless reports whether a task can be skipped.
func (r *Rollout) isNeedless(t task) bool {
	vm := r.vms[t.Change]
	switch t.verb {
	case restart:
		if t.IsContainer() {
			return false
		}
		if t.group.IsPod() { // the request would also start its stopped containers
			return vm.changed.Status.GetRestartPending()
		}
		return vm.changed.Status.GetRestartPending() && isRunning(vm.changed)
	case remove:
		return isDeleted(vm.changed)
	case awaitStarted, awaitUp, awaitStable:
		isRolledBackJob := r.plan.Options.Rollback && t.returnsWithoutRunning(t.Before) && !t.IsContainer() // only a pod runs its jobs again
		return isRolledBackJob || !shouldRun(vm.changed)
	}
	return false
}

func (r *Rollout) request(t task) proto.Message {
	if t.Change == nil {
		return t.request
	}

	changed := r.vms[t.VM()].changed
	uid := changed.GetUid()
	revision := changed.GetRevision()
	switch t.verb {
	case submit:
		return r.plan.Request(t.Change)
	case restart:
		if t.Action == Switch && r.Failure == nil {
			return &blixardv1.UpdateVMRequest{Name: t.Name, Uid: uid, Revision: revision, Restart: true, Switch: true}
		}

		// A rollback has given the VM the kernel with which the earlier spec ran, and a newer one may be what has failed.
		returns := r.hasEarlierSystem(r.vms[t.VM()])
		return &blixardv1.RestartVMRequest{Name: t.Name, Uid: uid, Revision: revision, KeepKernel: returns}
	case remove:
		return r.plan.removal(t.Change, changed)
	case accept:
		return r.plan.acceptance(t.Change, uid)
	case forgetBackup:
		return withoutBackup(r.vms[t.Change].seen)
	case move:
		return &blixardv1.MigrateVMRequest{Name: t.Name, Uid: uid, Node: t.Move.Node, Offline: t.Move.Offline}
	case inspect, checkSibling, preview:
		return &blixardv1.GetVMRequest{Name: t.Name}
	case revert, unstage:
		return t.request
	}
	return &blixardv1.WaitVMRequest{Name: t.Name, Uid: uid, Revision: revision, Condition: r.conditionOf(t.verb)}
}

// conditionOf returns the condition of the API for a verb that waits for a VM.
func (r *Rollout) conditionOf(await verb) blixardv1.VMCondition {
	switch await {
	case awaitSettled:
		return blixardv1.VMCondition_VM_CONDITION_NOT_MIGRATING
	case awaitBuilt:
		return blixardv1.VMCondition_VM_CONDITION_BUILT
	case awaitPrebuilt:
		return blixardv1.VMCondition_VM_CONDITION_PREBUILT
	case awaitGone:
		return blixardv1.VMCondition_VM_CONDITION_DELETED
	case awaitMoved:
		return blixardv1.VMCondition_VM_CONDITION_MIGRATED
	case awaitCopied:
		return blixardv1.VMCondition_VM_CONDITION_COPIED
	}

	if r.plan.Options.NoBootCheck {
		return blixardv1.VMCondition_VM_CONDITION_STARTED
	}
	return blixardv1.VMCondition_VM_CONDITION_BOOTED
}

// judge records a result, and reports whether its task is done.
func (r *Rollout) judge(t task, res Result) (bool, *Error) {
	switch {
	case res.Err != nil:
		return false, &Error{Cause: res.Err}
	case t.verb == send:
		return true, nil
	case t.verb == awaitVolumeGone:
		volume := t.request.(*blixardv1.GetVolumeRequest).Name
		return r.judgeDeletion(volume, res), nil
	}

	vm := r.vms[t.Change]
	if res.VM != nil {
		vm.seen = res.VM
	}

	switch t.verb {
	case submit, restart, revert, move:
		vm.recordRequest(t, res)
		r.recordRequestInPod(t, res)
	case awaitMoved:
		if !res.TimedOut {
			r.report(t.Change, "moved to %s", vm.seen.Status.Node)
		}
	case checkSibling:
		if r.holdsRecoveryBack(t.Change) {
			return false, errSiblingIsDown
		}
	case awaitPrebuilt:
		if !res.TimedOut {
			r.reportMissingStandbys(t.Change, vm.seen)
		}
	case unstage:
		vm.unstaged = true
		r.report(t.Change, "was not restarted, and has its earlier spec again.")
	case remove:
		vm.changed = res.VM
		vm.isDone = false
	case awaitGone:
		if !res.TimedOut && !vm.isDone {
			vm.isDone = true
			r.report(t.Change, "deleted")
		}
	case awaitStarted, awaitUp, awaitStable:
		return r.judgeStart(t, vm, res)
	}
	return !res.TimedOut, nil
}

// recordRequest records the answer to a request that has changed the VM.
func (vm *progress) recordRequest(t task, res Result) {
	vm.changed = res.VM
	vm.submitted = true
	vm.restarted = vm.restarted || t.verb == restart || res.VM.GetStatus().GetRestartPending()

	vm.requestedMs = res.NowMs
	vm.runsMs = nil
	vm.upMs = nil

	// The VM must pass its checks again, unless only its record has changed.
	changesOnlyRecord := t.verb == submit && !t.Updates()
	if !changesOnlyRecord {
		vm.isDone = false
	}
}

// recordRequestInPod passes the answer to a request on from a pod to its containers, or from a container to its pod.
func (r *Rollout) recordRequestInPod(t task, res Result) {
	if t.IsContainer() {
		pod := r.vms[t.VM()]
		pod.changed = proto.CloneOf(pod.changed)
		pod.changed.Revision = res.VM.Revision
		return
	}

	for _, c := range t.Containers() {
		view := named(res.VM.Containers, c.Name) // nil if the pod no longer has the container
		r.vms[c].seen = view
		r.vms[c].recordRequest(t, Result{VM: view, NowMs: res.NowMs})
	}
}

// runningForMs returns for how long the hypervisor is known to run. The first call after a request starts that time.
func (vm *progress) runningForMs(nowMs int64) int64 {
	if vm.runsMs == nil {
		vm.runsMs = &nowMs
	}
	return nowMs - *vm.runsMs
}

// judgeDeletion reports whether the wait for a deleted volume has ended.
func (r *Rollout) judgeDeletion(volume string, res Result) bool {
	if r.deletedMs == nil {
		r.deletedMs = &res.NowMs
	}

	isLate := res.TimedOut && res.NowMs-*r.deletedMs >= VolumeDeletionMs
	if isLate {
		r.events = append(r.events, Event{
			VM:      volume,
			Text:    "is still being deleted; 'blixard volume get " + volume + "' shows why.",
			Problem: true,
		})
	}
	return isLate || !res.TimedOut
}

// judgeStart reports whether a VM has come as far as a task requires, or returns why it will not.
func (r *Rollout) judgeStart(t task, vm *progress, res Result) (bool, *Error) {
	if res.TimedOut {
		vm.upMs = nil
		vm.offlineMs = nil
		return false, r.checkBootTime(t, vm, res)
	}

	// The program of an image starts some time after its hypervisor, so it gets a head start.
	if t.verb == awaitStarted {
		runningMs := vm.runningForMs(res.NowMs)
		isProgramStarting := t.Spec.GetImage() != nil && isRunning(vm.seen) && !isServing(vm.seen)
		return !isProgramStarting || runningMs >= headStartMs, nil
	}

	if passed, err := r.judgeAddresses(t, vm, res.NowMs); !passed {
		return false, err
	}
	if passed, err := r.judgeBooted(t, vm); !passed {
		return false, err
	}

	// A new start of the VM also restarts the time for which it is up.
	status := vm.seen.Status
	if vm.upMs == nil || vm.upStart != status.StartCount {
		vm.upMs = &res.NowMs
		vm.upStart = status.StartCount
	}

	needsMonitoring := t.isInRelease() || t.Down
	if t.verb == awaitUp || vm.isDone || !needsMonitoring {
		return true, nil
	}
	if r.hasStartedTooEarly(t.VM(), vm) {
		mark.Reach("deploys: a VM starts with its old spec after the plan")
		r.insertRestart(t.VM())
		return true, nil
	}
	return r.judgeStability(t, vm, res.NowMs), nil
}

// checkBootTime returns an error if a VM has run for too long without booting.
func (r *Rollout) checkBootTime(t task, vm *progress, res Result) *Error {
	status := vm.seen.Status
	runsRequestedStart := isRunning(res.VM) && status.ObservedRevision >= vm.changed.Revision
	if !runsRequestedStart {
		return nil
	}

	runningMs := vm.runningForMs(res.NowMs)
	timeoutMs := r.plan.Options.BootTimeoutMs
	if status.Boot != nil && runningMs > timeoutMs {
		return t.problem(fmt.Sprintf("has not %s within %gs (--boot-timeout)", t.bootVerb(vm.seen), float64(timeoutMs)/1000), status.Message)
	}
	return nil
}

func (t task) problem(what, why string) *Error {
	if t.IsContainer() {
		return &Error{What: "container " + t.Name + " " + what, Why: why}
	}
	return &Error{What: "VM " + t.Name + " " + what, Why: why}
}

// judgeAddresses reports whether a guest that has booted has its addresses. An error means that its time is over.
func (r *Rollout) judgeAddresses(t task, vm *progress, nowMs int64) (bool, *Error) {
	missing := vm.seen.Status.Boot.GetMissingAddresses()
	isChecked := isRunning(vm.seen) && !r.plan.Options.NoBootCheck && !r.hasEarlierSystem(vm)
	if len(missing) == 0 || !isChecked {
		vm.offlineMs = nil
		return true, nil
	}

	if vm.offlineMs == nil {
		vm.offlineMs = &nowMs
	}
	if nowMs-*vm.offlineMs < r.addressWaitMs(vm) {
		return false, nil
	}
	return false, t.problem("has "+t.bootVerb(vm.seen)+", but has no network", "the guest has not configured its address "+strings.Join(missing, ", ")+
		`; it needs DHCP (networking.useDHCP), or interfaces = [ { network = "none"; } ] in blixard.vms if it should have no network`)
}

// addressWaitMs returns how long a guest may lack its address. The DHCP client of a guest on a busy host is as slow as
// the boot was, so it gets that time again. A fixed long wait would delay the rollback of each system without a network.
func (r *Rollout) addressWaitMs(vm *progress) int64 {
	if vm.runsMs == nil { // the guest had booted at the first sight
		return minAddressWaitMs
	}

	bootMs := min(*vm.offlineMs-*vm.runsMs, r.plan.Options.BootTimeoutMs)
	return max(bootMs, minAddressWaitMs)
}

// hasEarlierSystem reports whether a VM is on its way back. The faults that the earlier system has had must not block that.
func (r *Rollout) hasEarlierSystem(vm *progress) bool { return vm.reverted || r.plan.Options.Rollback }

// newlyFailedUnits returns the failed units of a VM, which may be nil, without those from before the release.
func (c *Change) newlyFailedUnits(vm *blixardv1.VM) []string {
	return reject(vm.GetStatus().GetBoot().GetFailedUnits(), func(unit string) bool { return slices.Contains(c.record.FailedUnits, unit) })
}

// judgeBooted reports whether a VM that has booted serves, or has ended as it may. An error means that it will not.
func (r *Rollout) judgeBooted(t task, vm *progress) (bool, *Error) {
	status := vm.seen.Status

	// A unit that has failed before also counts for a new system, because the deploy may be meant to repair it.
	units := t.newlyFailedUnits(vm.seen)
	if (t.Starts() || t.Pending) && !r.hasEarlierSystem(vm) {
		units = status.Boot.GetFailedUnits()
	}
	acceptsUnits := r.plan.Options.NoBootCheck || r.plan.Options.AllowFailedUnits
	if len(units) > 0 && t.isInRelease() && !acceptsUnits {
		return false, t.problem("has "+t.bootVerb(vm.seen)+", but units have failed", strings.Join(units, ", ")+" (--allow-failed-units accepts that)")
	}

	switch {
	case status.Phase == blixardv1.VMPhase_VM_PHASE_STOPPED:
		if t.mustKeepRunning(vm.seen) {
			return false, t.problem("has ended, and is not restarted", status.Message)
		}
		return true, nil
	case t.group.Job:
		return false, nil // a job counts only when it has ended
	case status.Health == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY:
		return false, t.problem("is unhealthy", status.HealthMessage)
	case !isServing(vm.seen):
		vm.upMs = nil
		return false, nil
	}
	return true, nil
}

// mustKeepRunning reports whether the end of a program is a failure: it has a health check, or ran before its restart.
func (c *Change) mustKeepRunning(seen *blixardv1.VM) bool {
	if c.group.Job || isNix(c.Spec) {
		return false
	}
	ranBefore := c.Starts() && isRunning(c.earlier())
	return seen.Spec.Health.GetCommand() != nil || ranBefore
}

// judgeStability reports whether a VM has been up for long enough, or has ended.
func (r *Rollout) judgeStability(t task, vm *progress, nowMs int64) bool {
	status := vm.seen.Status
	monitorMs := t.group.Update.MonitorMs
	isUnchecked := !hasHealthCheck(status) && !isNix(t.Spec)
	if monitorMs == 0 && isUnchecked {
		monitorMs = defaultMonitorMs
	}

	hasEnded := status.Phase == blixardv1.VMPhase_VM_PHASE_STOPPED
	vm.isDone = hasEnded || nowMs-*vm.upMs >= monitorMs
	if !vm.isDone {
		return false
	}

	if r.vms[t.VM()].reverted {
		r.report(t.Change, "was rolled back to its previous spec (generation %d), and %s", t.VM().record.From, r.describeStart(t.Change, "is "))
	} else {
		r.reportFailedSwitch(t.Change, vm.seen)
		r.report(t.Change, "%s", r.describeStart(t.Change, ""))
	}
	if failure := status.Kernel.GetFailure(); failure != "" {
		r.events = append(r.events, Event{VM: t.Name, Text: "is not patched: " + failure, Problem: true})
	}
	return true
}

// hasStartedTooEarly reports whether a VM had not started at the time of the plan, and then did so before it got its new spec.
func (r *Rollout) hasStartedTooEarly(c *Change, vm *progress) bool {
	hadStarted := c.Before.GetStatus().GetGeneration() != 0
	if hadStarted || r.Failure != nil {
		return false
	}

	// The new spec may also be from an interrupted deploy, so that this one has nothing to submit.
	hasNewSpec := vm.submitted || !c.Updates()
	if !hasNewSpec || vm.restarted {
		return false
	}
	started := vm.seen.Status.Generation
	return started != 0 && started < vm.changed.Generation
}

// insertRestart restarts a VM right after the task in progress.
func (r *Rollout) insertRestart(c *Change) {
	s := &schedule{}
	if isNix(c.Spec) {
		s.addOne(c, awaitBuilt)
	}
	s.addOne(c, restart, awaitUp, awaitStable)
	r.tasks = slices.Insert(r.tasks, 1, s.tasks...)
}

// describeStart returns what is known about a VM that is up. The copula precedes an adjective.
func (r *Rollout) describeStart(c *Change, copula string) string {
	vm := r.vms[c]
	status := vm.seen.Status
	onHost := " on " + status.Node
	seconds := (*vm.upMs - vm.requestedMs + 500) / 1000 // rounded

	switch {
	case status.Phase == blixardv1.VMPhase_VM_PHASE_STOPPED:
		return "has run" + onHost + ", and has ended."
	case !isNix(vm.seen.Spec) && hasHealthCheck(status):
		return fmt.Sprintf("%shealthy after %d s", copula, seconds)
	case !isNix(vm.seen.Spec):
		return fmt.Sprintf("%srunning after %d s, without a health check", copula, seconds)
	case r.plan.Options.NoBootCheck:
		return "has started" + onHost + "; its boot was not checked."
	case status.Boot == nil:
		return "has started" + onHost + "; its boot can't be checked, because the guest lacks Blixard's NixOS module or a serial console."
	}

	var faults string
	if units := status.Boot.FailedUnits; len(units) > 0 {
		faults += "; failed units: " + strings.Join(units, ", ")
	}
	if addresses := status.Boot.MissingAddresses; len(addresses) > 0 {
		faults += "; missing addresses: " + strings.Join(addresses, ", ")
	}
	return "has " + c.bootVerb(vm.seen) + onHost + cmp.Or(faults, ".")
}
