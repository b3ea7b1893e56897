package vmm

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A build error reaches the cluster's log, so it must be short and valid UTF-8.
func TestObservationSanitizesBuildError(t *testing.T) {
	text := strings.Repeat("x", maxMessageLen-1)
	for err, want := range map[string]string{
		"not text: \xff": "not text: ?",
		text + "y":       text + "y",
		text + "yz":      text + "y",
		text + "ä":       text + "?", // the limit is within the character
	} {
		first := newRig(t)
		update := runningRig(t)
		for _, r := range []*rig{first, update} {
			r.updateSpec()
			r.wantActions(Build)
			r.finishAction(Build, err)
		}
		wantEqual(t, first.Observation().Message, want)
		wantEqual(t, update.Observation().BuildMessage, want)
	}
}

// describedRig returns an adopted VM whose report has all details of a guest, and the observation that follows from it.
func describedRig(t *testing.T) (*rig, *logv1.Observation) {
	r := adoptedRig(t)
	r.report.BootMiB = 768
	r.report.MemoryMiB = 512
	r.report.FromTemplate = true
	r.report.Restored = 33
	r.wantActions()

	return r, &logv1.Observation{
		Uid: "2-17", Incarnation: r.Want.Incarnation, Attempt: 4, Phase: running, Reason: "Running",
		Lease: shortLease.class, LeaseMs: shortLease.ms, AssignmentRevision: 53, SpecGeneration: 20, BuiltGeneration: 20,
		BootedMemoryMib: 768, MemoryMib: 512, FromTemplate: true, Restored: 33,
	}
}

// buildNewSpec assigns spec generation 21, completes its Build, and returns the runner that was built.
func (r *rig) buildNewSpec() *logv1.Runner {
	r.t.Helper()
	runner := &logv1.Runner{StorePath: "/new"}
	r.updateSpec()
	r.wantActions(Build)
	r.finishWith(Build, Done{Runner: runner})
	return runner
}

func TestObservationHasDetailsOfReportedInstance(t *testing.T) {
	r, want := describedRig(t)
	wantValue(t, "the observation", r.Observation(), want)
}

func TestNoSpecIsReportedAsBuiltDuringBuild(t *testing.T) {
	r, want := describedRig(t)
	r.updateSpec()
	r.wantActions(Build)

	want.BuiltGeneration = 0
	wantValue(t, "the observation", r.Observation(), want)
}

func TestBuiltSpecIsReportedWithItsRunner(t *testing.T) {
	r, want := describedRig(t)
	runner := r.buildNewSpec()

	want.BuiltGeneration = 21
	want.Runner = runner
	wantValue(t, "the observation", r.Observation(), want)
}

func TestStartAfterCrashReportsFailureInsteadOfGuest(t *testing.T) {
	r, want := describedRig(t)
	r.report.Liveness = Down // the report keeps the details of the guest
	r.report.Exit = crash
	r.wantBackoff(1, Build)
	r.finishAction(Build, "")
	r.wantActions(Start)

	want.Attempt = 5
	want.Phase = starting
	want.Reason = "Starting"
	want.Message = "attempt 5"

	want.ExitCode = 139
	want.Failures = 1
	want.LastFailure = &logv1.Failure{Attempt: 4, Reason: string(crash.Reason), Message: crash.Message, ExitCode: 139}

	want.BootedMemoryMib = 0
	want.MemoryMib = 0
	want.FromTemplate = false
	wantValue(t, "the observation", r.Observation(), want)
}

// The cluster releases the resources of the old spec in response, and a Start is lost if the daemon crashes.
func TestOldSpecIsReportedWhileStartIsPending(t *testing.T) {
	const (
		oldGeneration = 20
		newGeneration = 21
	)
	r := adoptedRig(t)
	runner := r.buildNewSpec()
	r.endGuest(crash)
	r.wantBackoff(1, Start)

	got := r.Observation()
	wantValue(t, "the spec generation", got.SpecGeneration, oldGeneration)
	wantValue(t, "the built generation", got.BuiltGeneration, newGeneration)
	wantValue(t, "the runner", got.Runner, runner)
}

func TestNewIncarnationReportsNoSpecOrRunnerOfOldOne(t *testing.T) {
	r, want := describedRig(t)
	r.buildNewSpec()
	r.replaceVM()

	want.Incarnation = r.Want.Incarnation
	want.SpecGeneration = 0
	want.BuiltGeneration = 0
	want.Runner = nil
	wantValue(t, "the observation", r.Observation(), want)
}

func TestAbsentReportHasNoInstance(t *testing.T) {
	r := adoptedRig(t)
	r.report.Liveness = Absent
	wantEqual(t, r.wantActions(Build).Instance, instanceOf(0))
	wantEqual(t, r.Observation().SpecGeneration, 0)
}

func TestLastFailureSurvivesRestartAndStop(t *testing.T) {
	r := crashingRig(t)
	r.stopVM()
	r.wantActions(Stop)
	r.endGuest(powerOff)
	r.wantActions()
	wantEqual(t, r.Observation().LastFailure, &logv1.Failure{Attempt: 2, Reason: string(crash.Reason), Message: crash.Message, ExitCode: 139})
}

func TestFailedStartIsFailedAttempt(t *testing.T) {
	r := runningRig(t)
	r.endGuest(crash)
	for i, c := range []struct {
		reason  vocab.VMReason
		missing []string
	}{{"DiskMissing", []string{"d1"}}, {"StartFailed", nil}} {
		r.wantBackoff(uint32(i+1), Start)
		r.finishWith(Start, Done{Err: "the cause", Missing: c.missing})
		r.wantStatus(failed, c.reason, "the cause")
		wantEqual(t, r.Observation().LastFailure, &logv1.Failure{Attempt: uint32(i + 2), Reason: string(c.reason), Message: "the cause", ExitCode: 1})
	}
}

func TestDiskIsNotMissingAfterLaterAttempt(t *testing.T) {
	r := builtRig(t)
	r.finishWith(Start, Done{Err: "the cause", Missing: []string{"d1"}})
	r.wantBackoff(1, Start)
	r.bootGuest()
	r.wantActions()
	wantEqual(t, r.ObserveVolumes(inventoryOf(&logv1.VolumeReport{Uid: "d1"})), false)
}

func TestReportOfAttemptOverridesResultOfStart(t *testing.T) {
	for _, err := range []string{"", "timeout"} {
		r := builtRig(t)
		r.report = reportOf(r.last[Start])
		r.endGuest(crash)
		r.finishAction(Start, err)
		r.wantBackoff(1, Start)
		wantEqual(t, vocab.ReasonOf(r.Observation().LastFailure), crash.Reason)
	}
}

func TestAbsentReportDoesNotHideFailedStart(t *testing.T) {
	r := builtRig(t)
	r.report = Report{Instance: r.last[Start].Instance, Liveness: Absent}
	r.finishAction(Start, "no memory")
	r.wantStatus(failed, "StartFailed", "no memory")
	r.wantBackoff(1, Start)
}

func TestUnexpectedResultIsIgnored(t *testing.T) {
	for _, r := range []*rig{builtRig(t), runningRig(t), probedRig(t)} {
		if r.last[Probe] != nil {
			r.finishAction(Probe, "")
		}
		before := *r.Unit
		for _, id := range []uint64{0, r.last[Build].ID, r.lastID + 1} {
			r.Finish(r.now, Done{Action: id, Err: "late"})
		}
		wantEqual(t, *r.Unit, before)
	}
}

// launchVerbs are the actions that create an instance.
var launchVerbs = map[string]Verb{"Start": Start, "Receive": Receive}

// launchingRig returns a VM with a long lease, whose first Start or Receive is pending.
func launchingRig(t *testing.T, verb Verb) *rig {
	r := newRig(t)
	r.assignLease(longLease)
	if verb == Receive {
		r.assignTarget()
	}

	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(verb)
	return r
}

func TestLeaseOfIssuedStartIsReportedUntilInstanceIsDown(t *testing.T) {
	runCases(t, launchVerbs, func(t *testing.T, verb Verb) {
		r := launchingRig(t, verb)
		r.assignLease(shortLease)

		// An empty report proves nothing, either before the result of the action or after it.
		r.Observe(r.now, Report{})
		r.wantLease(longLease)
		r.finishAction(verb, "")
		r.Observe(r.now, Report{})
		r.wantLease(longLease)

		r.Observe(r.now, Report{Instance: instanceOf(1), Liveness: Down, NeverRun: true})
		r.wantLease(shortLease)
	})
}

func TestNeverRunAfterStartRequiresReportOfTheInstance(t *testing.T) {
	runCases(t, launchVerbs, func(t *testing.T, verb Verb) {
		r := launchingRig(t, verb)
		r.Observe(r.now, Report{})
		wantValue(t, "NeverRun before the result", r.Observation().NeverRun, false)

		r.finishAction(verb, "")
		r.Observe(r.now, Report{})
		wantValue(t, "NeverRun after the result", r.Observation().NeverRun, false)

		r.Observe(r.now, Report{Instance: instanceOf(1), Liveness: Down, NeverRun: true})
		wantValue(t, "NeverRun after the report of the instance", r.Observation().NeverRun, true)
	})
}

func TestUnknownLeaseIsReportedAsNone(t *testing.T) {
	r := adoptedRig(t)
	r.report.Lease = 0
	r.report.LeaseMs = 0
	r.deliverReport()
	r.wantLease(noLease)
}

func TestUnitWithInstanceOrPendingActionIsNotIdle(t *testing.T) {
	for _, r := range []*rig{builtRig(t), runningRig(t)} {
		r.unassignVM()
		wantEqual(t, r.Idle(), false)
	}
}

type backoffCase struct {
	failures uint32
	nominal  time.Duration // the delay without jitter
}

var backoffCases = map[string]backoffCase{
	"1 s after the first failure":        {1, time.Second},
	"2 s after the second failure":       {2, 2 * time.Second},
	"4 s after the third failure":        {3, 4 * time.Second},
	"256 s after the ninth failure":      {9, 256 * time.Second},
	"the limit after the tenth failure":  {10, 5 * time.Minute},
	"the limit where a shift overflows":  {64, 5 * time.Minute},
	"the limit where an int32 overflows": {1 << 31, 5 * time.Minute},
}

// backoffRange returns the shortest and the longest delay among 500 VMs.
func backoffRange(failures uint32) (shortest, longest time.Duration) {
	var delays []time.Duration
	for i := range 500 {
		delays = append(delays, time.Duration(backoffDelay(fmt.Sprint("2-", i), failures)))
	}
	return slices.Min(delays), slices.Max(delays)
}

func TestBackoffDoublesUpToFiveMinutes(t *testing.T) {
	runCases(t, backoffCases, func(t *testing.T, c backoffCase) {
		shortest, longest := backoffRange(c.failures)

		jitter := c.nominal / 10
		if shortest < c.nominal-jitter || longest >= c.nominal+jitter {
			t.Errorf("the delays are %v to %v, want at least %v and less than %v", shortest, longest, c.nominal-jitter, c.nominal+jitter)
		}
	})
}

func TestJitterSpreadsVMsByOneTenthInBothDirections(t *testing.T) {
	runCases(t, backoffCases, func(t *testing.T, c backoffCase) {
		shortest, longest := backoffRange(c.failures)

		nearlyTenth := c.nominal * 95 / 1000
		if shortest > c.nominal-nearlyTenth || longest < c.nominal+nearlyTenth {
			t.Errorf("the delays are %v to %v, want them to cover %v to %v", shortest, longest, c.nominal-nearlyTenth, c.nominal+nearlyTenth)
		}
	})
}

// Both failures are at the limit, so only the jitter can differ.
func TestJitterOfVMChangesWithEachFailure(t *testing.T) {
	tenth := backoffDelay("2-17", 10)
	eleventh := backoffDelay("2-17", 11)
	if tenth == eleventh {
		t.Errorf("the delay is %v after both failures, want different delays", time.Duration(tenth))
	}
}
