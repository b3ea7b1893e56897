package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// probeKinds return a check of each kind that connects to a host.
var probeKinds = map[string]func(host string) *blixardv1.Health{
	"tcp": func(host string) *blixardv1.Health {
		return &blixardv1.Health{Probe: &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: host, Port: 80}}}
	},
	"http": func(host string) *blixardv1.Health {
		return &blixardv1.Health{Probe: &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Host: host, Port: 80, Path: "/x"}}}
	},
}

// guestInterfaces begin with one on a bridge, whose address the cluster has not chosen.
var guestInterfaces = []*logv1.InterfaceConfig{{Bridge: "br0"}, {Address: "10.210.0.5/16"}, {Address: "10.211.0.5/22"}}

func TestProbeWithoutHostUsesFirstAddressOfGuest(t *testing.T) {
	runCases(t, probeKinds, func(t *testing.T, checkOf func(string) *blixardv1.Health) {
		wantValue(t, "the resolved check", resolveProbe(checkOf(""), guestInterfaces), checkOf("10.210.0.5"))
	})
}

func TestProbeWithHostKeepsIt(t *testing.T) {
	runCases(t, probeKinds, func(t *testing.T, checkOf func(string) *blixardv1.Health) {
		wantValue(t, "the resolved check", resolveProbe(checkOf("192.0.2.1"), guestInterfaces), checkOf("192.0.2.1"))
	})
}

func TestResolvingProbeLeavesSpecUnchanged(t *testing.T) {
	runCases(t, probeKinds, func(t *testing.T, checkOf func(string) *blixardv1.Health) {
		for _, host := range []string{"", "192.0.2.1"} {
			check := checkOf(host)
			resolveProbe(check, guestInterfaces)
			wantValue(t, "the check of the spec", check, checkOf(host))
		}
	})
}

const (
	probeInterval = 9 * second
	probeTimeout  = 2 * second

	undecided = logv1.HealthState_HEALTH_STATE_UNKNOWN
	healthy   = logv1.HealthState_HEALTH_STATE_HEALTHY
	unhealthy = logv1.HealthState_HEALTH_STATE_UNHEALTHY
)

// addHealthCheck adds a check in which each probe decides.
func (r *rig) addHealthCheck() *blixardv1.Health {
	r.Want.Spec.Health = &blixardv1.Health{
		Probe: &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}}, Interval: blixardv1.Milliseconds(probeInterval / milli), Timeout: blixardv1.Milliseconds(probeTimeout / milli),
		HealthyThreshold: 1, UnhealthyThreshold: 1,
	}
	return r.Want.Spec.Health
}

// probedRig returns a running VM whose first Probe is pending.
func probedRig(t *testing.T) *rig {
	r := runningRig(t)
	r.addHealthCheck()
	r.wantActions(Probe)
	return r
}

func (r *rig) wantHealth(state logv1.HealthState, message string) {
	r.t.Helper()
	o := r.Observation()
	if o.Health != state || o.HealthMessage != message {
		r.t.Fatalf("the health is %v %q, want %v %q", o.Health, o.HealthMessage, state, message)
	}
}

// probeStep is the result of a probe, and the health that must follow.
type probeStep struct {
	result      Done
	wantState   logv1.HealthState
	wantMessage string
}

var (
	passed       = Done{}
	refused      = Done{Err: "refused"}
	timedOut     = Done{Err: "timeout"}
	inconclusive = Done{Err: "no agent", Unknown: true}
)

// thresholdRig returns a VM that is healthy after two passed probes, and unhealthy after three failed ones.
// The VM is not restarted for its health.
func thresholdRig(t *testing.T) *rig {
	r := probedRig(t)
	r.Want.Spec.Health.HealthyThreshold = 2
	r.Want.Spec.Health.UnhealthyThreshold = 3
	r.Want.Spec.RestartPolicy = restartNever
	return r
}

func (r *rig) wantHealthAfterEach(steps []probeStep) {
	r.t.Helper()
	for i, step := range steps {
		r.finishWith(Probe, step.result)

		got := r.Observation()
		if got.Health != step.wantState || got.HealthMessage != step.wantMessage {
			r.t.Fatalf("the health after probe %d is %v %q, want %v %q", i+1, got.Health, got.HealthMessage, step.wantState, step.wantMessage)
		}
		r.wantActionsAfter(probeInterval, Probe)
	}
}

func TestHealthChangesAfterConsecutiveResults(t *testing.T) {
	runCases(t, map[string][]probeStep{
		"the second pass makes the VM healthy": {
			{passed, undecided, ""},
			{passed, healthy, ""},
		},
		"the third failure makes the VM unhealthy, and its message stays": {
			{timedOut, undecided, ""},
			{timedOut, undecided, ""},
			{refused, unhealthy, "refused"},
			{timedOut, unhealthy, "refused"},
		},
		"a failure resets the count of passes": {
			{passed, undecided, ""},
			{refused, undecided, ""},
			{passed, undecided, ""},
			{refused, undecided, ""},
			{passed, undecided, ""},
			{passed, healthy, ""},
		},
		"a pass resets the count of failures": {
			{passed, undecided, ""},
			{passed, healthy, ""},
			{timedOut, healthy, ""},
			{timedOut, healthy, ""},
			{passed, healthy, ""},
			{timedOut, healthy, ""},
			{timedOut, healthy, ""},
			{refused, unhealthy, "refused"},
		},
		"an unhealthy VM recovers only after two passes in a row": {
			{timedOut, undecided, ""},
			{timedOut, undecided, ""},
			{refused, unhealthy, "refused"},
			{passed, unhealthy, "refused"},
			{timedOut, unhealthy, "refused"},
			{passed, unhealthy, "refused"},
			{passed, healthy, ""},
		},
	}, func(t *testing.T, steps []probeStep) {
		thresholdRig(t).wantHealthAfterEach(steps)
	})
}

func TestInconclusiveProbeNeitherCountsNorResetsCount(t *testing.T) {
	runCases(t, map[string][]probeStep{
		"between passes": {
			{passed, undecided, ""},
			{inconclusive, undecided, ""},
			{passed, healthy, ""},
		},
		"between failures": {
			{passed, undecided, ""},
			{passed, healthy, ""},
			{timedOut, healthy, ""},
			{inconclusive, healthy, ""},
			{timedOut, healthy, ""},
			{inconclusive, healthy, ""},
			{refused, unhealthy, "refused"},
		},
	}, func(t *testing.T, steps []probeStep) {
		thresholdRig(t).wantHealthAfterEach(steps)
	})
}

// The start period covers the first two probes.
func TestStartPeriodIgnoresFailuresUntilFirstPass(t *testing.T) {
	runCases(t, map[string][]probeStep{
		"failures count only after the period": {
			{timedOut, undecided, ""},
			{timedOut, undecided, ""},
			{timedOut, undecided, ""},
			{timedOut, undecided, ""},
			{refused, unhealthy, "refused"},
		},
		"a pass ends the period early": {
			{passed, undecided, ""},
			{timedOut, undecided, ""},
			{timedOut, undecided, ""},
			{refused, unhealthy, "refused"},
		},
		"a pass counts during the period": {
			{refused, undecided, ""},
			{passed, undecided, ""},
			{passed, healthy, ""},
		},
	}, func(t *testing.T, steps []probeStep) {
		r := thresholdRig(t)
		r.Want.Spec.Health.StartPeriod = blixardv1.Milliseconds(2 * probeInterval / milli)
		r.wantHealthAfterEach(steps)
	})
}

func TestStartPeriodBeginsWhenGuestIsReady(t *testing.T) {
	r := adoptedRig(t)
	r.addHealthCheck().StartPeriod = blixardv1.Milliseconds(1000)
	r.report.Ready = false
	r.wantNoActionsFor(5 * second)
	r.report.Ready = true
	r.wantActions(Probe)
	r.now += second - 1
	r.finishAction(Probe, "refused")
	r.wantHealth(undecided, "")
	r.wantActionsAfter(probeInterval-second+1, Probe)
}

func TestBootDoesNotUseStartPeriodOfCommand(t *testing.T) {
	r := adoptedRig(t)
	h := r.addHealthCheck()
	h.StartPeriod = blixardv1.Milliseconds(h.IntervalMs() + 1)
	h.Probe = &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{}}
	r.wantActions()
	r.wantActionsAfter(probeInterval, Probe)
	r.finishWith(Probe, Done{Err: "no agent", Unknown: true})
	r.wantActionsAfter(probeInterval, Probe)
	r.finishAction(Probe, "refused")
	r.wantHealth(undecided, "")
}

// unhealthyRig returns a VM with the policy "on failure", which was asked to power off after two failed probes.
func unhealthyRig(t *testing.T) *rig {
	r := probedRig(t)
	r.Want.Spec.RestartPolicy = restartOnFailure
	r.Want.Spec.Health.UnhealthyThreshold = 2

	r.finishWith(Probe, timedOut)
	r.wantActionsAfter(probeInterval, Probe)
	r.finishWith(Probe, refused)
	r.wantActions(Stop)
	return r
}

func TestVMIsStoppedAtItsThresholdOfFailedProbes(t *testing.T) {
	r := unhealthyRig(t)
	r.wantStatus(stopping, "Unhealthy", "asked to power off")
}

// TestDisturbedProbeIsIgnored has the result that comes a nanosecond later.
func TestFailedProbeCountsUntilEndOfItsSlack(t *testing.T) {
	r := probedRig(t)
	r.now += probeTimeout + probeSlack
	r.finishWith(Probe, refused)
	r.wantHealth(unhealthy, "refused")
}

func TestUnhealthyVMIsRestartedAsFailure(t *testing.T) {
	type exitCase struct {
		exit     *Exit
		wantCode int32
	}
	runCases(t, map[string]exitCase{
		"a clean power-off gets code 1":       {powerOff, 1},
		"a program keeps its code":            {&Exit{Code: 3, Reason: vocab.Exited}, 3},
		"a terminated process keeps its code": {&Exit{Code: 143, Reason: vocab.Crashed}, 143},
	}, func(t *testing.T, c exitCase) {
		r := unhealthyRig(t)
		r.endGuest(c.exit)
		r.wantActions()

		r.wantStatus(failed, "Unhealthy", "2 times in a row, so the VM was ended: refused")
		wantValue(t, "the exit code", r.Observation().ExitCode, c.wantCode)
		r.wantBackoff(1, Start)
	})
}

func TestVMHasNoHealthAfterItsExit(t *testing.T) {
	r := unhealthyRig(t)
	r.endGuest(powerOff)
	r.wantActions()
	r.wantHealth(logv1.HealthState_HEALTH_STATE_UNSPECIFIED, "")
}

func TestNewestPolicyDecidesAboutRestartOfUnhealthyVM(t *testing.T) {
	r := unhealthyRig(t)
	r.endGuest(powerOff)
	r.wantActions()

	r.Want.Spec.RestartPolicy = restartNever
	r.wantNoMoreActions()

	r.Want.Spec.RestartPolicy = restartOnFailure
	r.wantActions(Start)
}

func TestCrashThatFailsProbeIsReportedAsCrash(t *testing.T) {
	r := probedRig(t)
	r.finishAction(Probe, "connection reset")
	r.wantActions(Stop)
	r.endGuest(crash)
	r.Want.Spec.RestartPolicy = restartOnFailure
	r.wantActions()
	r.wantStatus(failed, "Crashed", "the hypervisor crashed")
}

func TestUnhealthyVMThatEndsForOtherReasonHasNotFailed(t *testing.T) {
	runCases(t, changes{
		"stop": func(r *rig) {
			r.stopVM()
			r.wantActionsAfter(grace, Kill)
			r.wantStatus(stopping, "Stopping", "killed")
			r.endGuest(nil)
			r.wantActions()
		},
		"delete":   func(r *rig) { r.deleteVM(); r.endGuest(nil); r.wantActions(Remove) },
		"unassign": func(r *rig) { r.unassignVM(); r.endGuest(nil); r.wantActions(Remove) },
		"lapse":    func(r *rig) { r.endGuest(&Exit{Reason: "Lapsed"}); r.wantActions(Start) },
	}, func(t *testing.T, end func(*rig)) {
		r := probedRig(t)
		r.finishAction(Probe, "refused")
		r.wantActions(Stop)
		end(r)
		wantEqual(t, r.Observation().LastFailure, nil)
	})
}

// probedRun is the run of a VM between its first probe and its second.
type probedRun struct {
	firstProbe   Done
	length       int64
	wantFailures uint32
}

// probedRunRig returns a VM that has crashed twice, and has then had the run. Its second Probe is pending.
func probedRunRig(t *testing.T, run probedRun) *rig {
	r := crashingRig(t)
	r.addHealthCheck().Interval = blixardv1.Milliseconds(uint32(run.length / milli))
	r.wantActions(Probe)

	r.finishWith(Probe, run.firstProbe)
	r.wantActionsAfter(run.length, Probe)
	return r
}

func TestStableRunResetsFailuresOnlyAfterPassedProbe(t *testing.T) {
	runCases(t, map[string]probedRun{
		"a full run with a pass resets the failures":    {firstProbe: passed, length: stableRun, wantFailures: 0},
		"a short run with a pass keeps the failures":    {firstProbe: passed, length: stableRun - second, wantFailures: 2},
		"a full run without a pass keeps the failures":  {firstProbe: inconclusive, length: stableRun, wantFailures: 2},
		"a short run without a pass keeps the failures": {firstProbe: inconclusive, length: stableRun - second, wantFailures: 2},
	}, func(t *testing.T, run probedRun) {
		probedRunRig(t, run).wantFailures(run.wantFailures)
	})
}

// The stop takes a second, so each run has lasted for stableRun at its exit.
func TestUnhealthyExitIsFirstFailureOnlyAfterPassedProbe(t *testing.T) {
	runCases(t, map[string]probedRun{
		"first after a pass and a full run":                   {firstProbe: passed, length: stableRun, wantFailures: 1},
		"first after a pass, if the stop completes the run":   {firstProbe: passed, length: stableRun - second, wantFailures: 1},
		"third without a pass, after a full run":              {firstProbe: inconclusive, length: stableRun, wantFailures: 3},
		"third without a pass, if the stop completes the run": {firstProbe: inconclusive, length: stableRun - second, wantFailures: 3},
	}, func(t *testing.T, run probedRun) {
		r := probedRunRig(t, run)
		r.finishWith(Probe, refused)
		r.wantActions(Stop)

		r.now += second
		r.endGuest(powerOff)
		r.wantActions()
		r.wantFailures(run.wantFailures)
		r.wantBackoff(run.wantFailures, Start)
	})
}

func TestDisturbedProbeIsIgnored(t *testing.T) {
	runCases(t, changes{
		"host stalled":  func(r *rig) { r.now += probeTimeout + probeSlack + 1 },
		"check removed": func(r *rig) { r.Want.Spec.Health = nil },
		"exited":        func(r *rig) { r.report.Liveness = Down },
		"not ready":     func(r *rig) { r.report.Ready = false },
		"sending":       func(r *rig) { r.report.Outgoing.Migration = migrationID },
		"handed over":   func(r *rig) { r.report.HandedOver = migrationID },
		"paused": func(r *rig) {
			r.report.Paused = true
			r.report.DiskFull = true
			r.wantActions()
		},
		"snapshot": func(r *rig) { r.requestSnapshots("3-60"); r.wantActions(Snapshot) },
	}, func(t *testing.T, disturb func(*rig)) {
		r := adoptedRig(t)
		r.addHealthCheck()
		r.wantActions(Probe)
		disturb(r)
		r.finishAction(Probe, "timeout")
		r.wantHealth(undecided, "")
	})
}

func TestPausedOrMigratingGuestIsNotProbed(t *testing.T) {
	runCases(t, changes{
		"pausing":  func(r *rig) { r.Want.Paused = true; r.wantActions(Pause); r.finishAction(Pause, "") },
		"resuming": func(r *rig) { r.report.Paused = true; r.wantActions(Resume); r.finishAction(Resume, "") },
		"sending":  func(r *rig) { r.report.Outgoing.Migration = r.assignSource().Id },
	}, func(t *testing.T, change func(*rig)) {
		r := runningRig(t)
		r.addHealthCheck()
		change(r)
		r.wantActions()
		r.Want.Paused = false
		r.report.Paused = false
		r.report.Outgoing.Failed = true
		r.wantActions(Probe)
	})
}

func TestUnansweredProbeIsAbandoned(t *testing.T) {
	r := probedRig(t)
	old := r.last[Probe]
	r.wantActionsAfter(probeTimeout+probeLost, Probe)
	r.Finish(r.now, Done{Action: old.ID})
	r.wantHealth(undecided, "")
}

func TestInstanceIsProbedWithItsOwnSpec(t *testing.T) {
	for _, h := range []*blixardv1.Health{
		{Probe: &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}}},
		{Probe: &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Port: 22}}},
		{Probe: &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Port: 80}}},
	} {
		r := runningRig(t)
		r.Want.Spec.Health = h
		r.updateWithFallback()
		r.addHealthCheck()
		wantEqual(t, r.wantActions(Build, Probe).Health, h)
		r.Want.Fallback.SpecGeneration--
		r.wantNoMoreActions()
		r.wantHealth(0, "")
	}
}

func TestCommandCheckWaitsOneIntervalAndNeverRestarts(t *testing.T) {
	r := adoptedRig(t)
	h := r.addHealthCheck()
	h.Probe = &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: []string{"check"}}}
	h.StartPeriod = blixardv1.Milliseconds(3000)
	h.StartInterval = blixardv1.Milliseconds(2000)
	r.wantActions()
	wantEqual(t, r.wantActionsAfter(2*second, Probe).MayBoot, true)
	r.finishAction(Probe, "starting")
	r.wantHealth(undecided, "")
	r.wantActionsAfter(2*second, Probe)
	r.finishAction(Probe, "")
	wantEqual(t, r.wantActionsAfter(probeInterval, Probe).MayBoot, false)
	r.finishAction(Probe, "broken")
	r.wantHealth(unhealthy, "broken")
	r.wantActionsAfter(probeInterval, Probe)
}
