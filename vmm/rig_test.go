package vmm

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/shim"
)

const (
	pending  = logv1.Phase_PHASE_PENDING
	building = logv1.Phase_PHASE_BUILDING
	starting = logv1.Phase_PHASE_STARTING
	running  = logv1.Phase_PHASE_RUNNING
	paused   = logv1.Phase_PHASE_PAUSED
	stopping = logv1.Phase_PHASE_STOPPING
	stopped  = logv1.Phase_PHASE_STOPPED
	failed   = logv1.Phase_PHASE_FAILED
	deleting = logv1.Phase_PHASE_DELETING

	restartAlways    = blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
	restartOnFailure = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	restartNever     = blixardv1.RestartPolicy_RESTART_POLICY_NEVER

	grace = 7 * second
)

var (
	noLease    = leaseBound{logv1.LeaseClass_LEASE_CLASS_NONE, 0}
	longLease  = leaseBound{logv1.LeaseClass_LEASE_CLASS_LONG, 3_600_000}
	shortLease = leaseBound{logv1.LeaseClass_LEASE_CLASS_SHORT, 15_000}

	crash    = &Exit{Code: 139, Reason: "Crashed", Message: "the hypervisor crashed"}
	powerOff = &Exit{Reason: "Exited", Message: "the guest powered off"}
)

// rig is a Unit with a clock and an executor. A test changes Want or report, and then states which
// actions must follow.
type rig struct {
	*Unit
	t      *testing.T
	now    int64
	host   shim.Host
	leases map[uint32]int64 // deadlines by length
	report Report           // is delivered before the next action or result, if it has changed
	plan   func(int64, Context) *Action
	last   map[Verb]*Action
	lastID uint64

	shutdownAt int64
	held       bool
}

// newRig returns a VM that was just assigned. All its numbers differ, so that a mix-up shows.
func newRig(t *testing.T) *rig {
	u := NewUnit("2-17")
	u.Want = &logv1.Assignment{
		Uid: "2-17", Incarnation: &logv1.Incarnation{Generation: 3, Index: 41}, Revision: 53,
		Run: true, RunGeneration: 10, SpecGeneration: 20, Lease: shortLease.class, LeaseMs: shortLease.ms,
		Spec: &blixardv1.VMSpec{StopGrace: blixardv1.Milliseconds(grace / milli), MemoryBytes: 512 << 20},
	}
	return &rig{
		Unit: u, t: t, now: 1000 * second, host: shim.Host{ID: "h", Generation: 9, Epoch: 6},
		leases: map[uint32]int64{shortLease.ms: never, longLease.ms: never}, plan: u.Plan, last: map[Verb]*Action{},
	}
}

// builtRig returns a VM whose first Start was just issued.
func builtRig(t *testing.T) *rig {
	t.Helper()
	r := newRig(t)
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Start)
	return r
}

// runningRig returns a VM whose first attempt has just become ready.
func runningRig(t *testing.T) *rig {
	t.Helper()
	r := builtRig(t)
	r.bootGuest()
	r.wantActions()
	return r
}

// adoptedRig returns a VM whose attempt 4 was started by an earlier daemon.
func adoptedRig(t *testing.T) *rig {
	r := newRig(t)
	r.report = reportOf(&Action{Instance: instanceOf(4), Assignment: r.Want, Host: r.host})
	r.report.Ready = true
	return r
}

func instanceOf(attempt uint32) shim.Instance {
	return shim.Instance{UID: "2-17", Generation: 3, Index: 41, Attempt: attempt}
}

// reportOf returns the first report after a Start or Receive.
func reportOf(a *Action) Report {
	w := a.Assignment
	return Report{
		Instance: a.Instance, Liveness: Alive, Lease: w.Lease, LeaseMs: w.LeaseMs, Epoch: a.Host.Epoch,
		RunGeneration: w.RunGeneration, SpecGeneration: w.SpecGeneration, Kernel: w.Kernel,
	}
}

// bootGuest completes the pending Start.
func (r *rig) bootGuest() {
	r.finishAction(Start, "")
	r.report = reportOf(r.last[Start])
	r.report.Ready = true
}

func (r *rig) endGuest(exit *Exit) {
	was := r.report
	r.report = Report{
		Instance: was.Instance, Liveness: Down, Exit: exit, RunGeneration: was.RunGeneration,
		SpecGeneration: was.SpecGeneration, HandedOver: was.HandedOver, KilledAfterMs: was.KilledAfterMs,
		Kernel: was.Kernel, AwaitsAgent: was.AwaitsAgent,
	}
}

func (r *rig) stopVM()     { r.Want.Run = false }
func (r *rig) unassignVM() { r.Want = nil }
func (r *rig) replaceVM()  { r.Want.Incarnation = &logv1.Incarnation{Generation: 3, Index: 77} }
func (r *rig) deleteVM()   { r.Want.Remove = true }
func (r *rig) restartVM() {
	r.Want.RunGeneration = r.Want.RunGeneration + 1
	r.Want.Run = true
}
func (r *rig) updateSpec() { r.Want.SpecGeneration++ }

// answersToStop are what may happen between a Stop and the exit of the guest.
var answersToStop = changes{"the guest powers off": obeyStop, "the guest is killed": ignoreStop}

func obeyStop(*rig) {}

func ignoreStop(r *rig) {
	r.t.Helper()
	r.wantActionsAfter(grace, Kill)
}

func (r *rig) assignLease(l leaseBound) {
	r.Want.Lease = l.class
	r.Want.LeaseMs = l.ms
}

func (r *rig) deliverReport() {
	if !reflect.DeepEqual(r.report, r.Seen) {
		r.Observe(r.now, r.report)
	}
}

func (r *rig) finishAction(v Verb, err string) { r.finishWith(v, Done{Err: err}) }

func (r *rig) finishWith(v Verb, d Done) {
	r.deliverReport()
	d.Action = r.last[v].ID
	d.UID = r.UID
	r.Finish(r.now, d)
}

// wantActions plans until nothing is left to do, and returns the last action.
func (r *rig) wantActions(want ...Verb) (last *Action) {
	r.t.Helper()
	r.deliverReport()
	c := Context{
		Host: r.host, Deadline: func(ms uint32) int64 { return r.leases[ms] },
		NextID: func() uint64 { r.lastID++; return r.lastID }, ShutdownAt: r.shutdownAt, Held: r.held,
		KillTime: func() int64 { return killTime },
	}
	var got []Verb
	for len(got) <= len(want) {
		a := r.plan(r.now, c)
		if a == nil {
			break
		}
		if a.ID != r.lastID || a.Host != r.host || a.Instance.UID != r.UID || (a.Verb != Start && a.Assignment != r.Want) {
			r.t.Fatalf("incomplete action %+v", a)
		}
		if a.Verb != Start && a.Verb != Receive && r.report.Liveness != Absent && a.Instance != r.report.Instance {
			r.t.Fatalf("%v is for %v, want %v", a.Verb, a.Instance, r.report.Instance)
		}
		if r.Want != nil && r.Due() != r.now {
			r.t.Fatalf("the unit is not due after %v", a.Verb)
		}
		if o := r.Observation(); a.Verb == Build && r.report.Liveness != Alive && r.Want.Fallback == nil && o.Reason != "Building" {
			r.t.Fatalf("the status during a Build is %v", o)
		}
		got = append(got, a.Verb)
		last = a
		r.last[a.Verb] = a
	}
	if !slices.Equal(got, want) || r.Due() <= r.now {
		r.t.Fatalf("actions %v, want %v; due in %d ns; status %v", got, want, r.Due()-r.now, r.Observation())
	}
	return last
}

// planWithoutStart lets the unit process the exit of its guest. The host is held, so that no Start follows.
func (r *rig) planWithoutStart() {
	r.t.Helper()
	r.held = true
	r.wantActions()
}

// wantNoActionsFor lets d pass, and plans whenever the unit is due.
func (r *rig) wantNoActionsFor(d int64) {
	r.t.Helper()
	r.wantActions()
	for end := r.now + d; r.now < end; {
		r.now = min(r.Due(), end)
		r.wantActions()
	}
}

// wantNoMoreActions waits for longer than any timer.
func (r *rig) wantNoMoreActions() {
	r.t.Helper()
	r.wantNoActionsFor(3600 * second)
}

// wantActionsAfter requires that the unit is due after exactly d, and issues nothing earlier.
func (r *rig) wantActionsAfter(d int64, want ...Verb) *Action {
	r.t.Helper()
	r.wantNoActionsFor(d - 1)
	r.now++
	if r.Due() != r.now {
		r.t.Fatalf("the unit is due %d ns too late", r.Due()-r.now)
	}
	return r.wantActions(want...)
}

// wantBackoff requires the actions after the delay for a number of consecutive failures.
func (r *rig) wantBackoff(failures uint32, want ...Verb) *Action {
	r.t.Helper()
	return r.wantActionsAfter(backoffDelay(r.UID, failures), want...)
}

// wantStatus requires a message that contains part. An empty part requires an empty message.
func (r *rig) wantStatus(phase logv1.Phase, reason vocab.VMReason, part string) {
	r.t.Helper()
	if o := r.Observation(); o.Phase != phase || vocab.ReasonOf(o) != reason || !strings.Contains(o.Message, part) || (part == "" && o.Message != "") {
		r.t.Fatalf("status %v %s %q, want %v %s %q", o.Phase, o.Reason, o.Message, phase, reason, part)
	}
}

func (r *rig) wantLease(want leaseBound) {
	r.t.Helper()
	o := r.Observation()
	if o.Lease != want.class || o.LeaseMs != want.ms {
		r.t.Fatalf("the reported lease is %v of %d ms, want %v of %d ms", o.Lease, o.LeaseMs, want.class, want.ms)
	}
}

func (r *rig) wantFailures(want uint32) {
	r.t.Helper()
	wantValue(r.t, "the number of failures", r.Observation().Failures, want)
}

func wantEqual[T any](t *testing.T, got, want T) {
	t.Helper()
	wantValue(t, "the value", got, want)
}

// wantValue is wantEqual with a name for the value, which the failure shows.
func wantValue[T any](t *testing.T, name string, got, want T) {
	t.Helper()
	if m, ok := any(got).(proto.Message); ok && proto.Equal(m, any(want).(proto.Message)) {
		return
	}
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("%s:\n got %+v\nwant %+v", name, got, want)
	}
}

// changes are named variants of one step of a test.
type changes = map[string]func(*rig)

// runCases runs test as a subtest for each case.
func runCases[C any](t *testing.T, cases map[string]C, test func(*testing.T, C)) {
	for name, c := range cases {
		t.Run(name, func(t *testing.T) { test(t, c) })
	}
}
