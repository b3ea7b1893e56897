package vmm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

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

func TestObservationDescribesInstance(t *testing.T) {
	r := adoptedRig(t)
	r.report.BootMiB = 768
	r.report.MemoryMiB = 512
	r.report.FromTemplate = true
	r.report.Restored = 33
	r.wantActions()
	want := &logv1.Observation{
		Uid: "2-17", Incarnation: r.Want.Incarnation, Attempt: 4, Phase: running, Reason: "Running",
		Lease: shortLease.class, LeaseMs: shortLease.ms, AssignmentRevision: 53, SpecGeneration: 20, BuiltGeneration: 20,
		BootedMemoryMib: 768, MemoryMib: 512, FromTemplate: true, Restored: 33,
	}
	wantEqual(t, r.Observation(), want)

	r.updateSpec()
	r.wantActions(Build)
	want.BuiltGeneration = 0
	wantEqual(t, r.Observation(), want)

	want.BuiltGeneration = 21
	want.Runner = &logv1.Runner{StorePath: "/new"}
	r.finishWith(Build, Done{Runner: want.Runner})
	wantEqual(t, r.Observation(), want)

	r.report.Liveness = Down
	r.report.Exit = crash
	r.wantBackoff(1, Start) // the spec generation stays until the new attempt is reported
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
	wantEqual(t, r.Observation(), want)

	r.replaceVM()
	want.Incarnation = r.Want.Incarnation
	want.SpecGeneration = 0
	want.BuiltGeneration = 0
	want.Runner = nil
	wantEqual(t, r.Observation(), want)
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

func TestRequestedStartCountsUntilInstanceIsGone(t *testing.T) {
	for _, verb := range []Verb{Start, Receive} {
		r := newRig(t)
		r.assignLease(longLease)
		if verb == Receive {
			r.assignTarget()
		}
		r.wantActions(Build)
		r.finishAction(Build, "")
		r.wantActions(verb)
		r.assignLease(shortLease)
		for range 2 { // before and after the result
			r.Observe(r.now, Report{})
			r.wantLease(longLease)
			wantEqual(t, r.Observation().NeverRun, false)
			r.finishAction(verb, "")
		}
		r.Observe(r.now, Report{Instance: instanceOf(1), Liveness: Down, NeverRun: true})
		r.wantLease(shortLease)
		wantEqual(t, r.Observation().NeverRun, true)
	}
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

func TestBackoffDoublesWithJitterOfOneTenth(t *testing.T) {
	for failures, seconds := range map[uint32]int64{1: 1, 2: 2, 3: 4, 9: 256, 10: 300, 64: 300, 1 << 31: 300} {
		var delays []int64
		for i := range 500 {
			delays = append(delays, backoffDelay(fmt.Sprint("2-", i), failures)/seconds)
		}
		low := slices.Min(delays)
		high := slices.Max(delays)
		if low < 900*milli || low > 905*milli || high < 1095*milli || high >= 1100*milli {
			t.Errorf("after %d failures, delays are %d to %d ns for each of %d s", failures, low, high, seconds)
		}
	}
	if backoffDelay("2-17", 10) == backoffDelay("2-17", 11) {
		t.Error("the jitter of a VM is constant")
	}
}
