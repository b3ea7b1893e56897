package vmm

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestProbeWithoutAddressUsesThatOfTheGuest(t *testing.T) {
	interfaces := []*logv1.InterfaceConfig{{Bridge: "br0"}, {Address: "10.210.0.5/16"}, {Address: "10.211.0.5/22"}}
	for host, want := range map[string]string{"": "10.210.0.5", "192.0.2.1": "192.0.2.1"} {
		tcp := &blixardv1.Health{Probe: &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: host, Port: 80}}}
		if got := resolveProbe(tcp, interfaces).GetTcp(); got.Host != want || got.Port != 80 {
			t.Errorf("tcp %q: got %v", host, got)
		}
		http := &blixardv1.Health{Probe: &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Host: host, Port: 80, Path: "/x"}}}
		if got := resolveProbe(http, interfaces).GetHttp(); got.Host != want || got.Port != 80 || got.Path != "/x" {
			t.Errorf("http %q: got %v", host, got)
		}
		if tcp.GetTcp().Host != host || http.GetHttp().Host != host {
			t.Error("the spec was changed")
		}
	}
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
	wantEqual(r.t, []any{o.Health, o.HealthMessage}, []any{state, message})
}

// Two successes (+) make the VM healthy (H), and three failures (letters) unhealthy. The state of an
// unhealthy VM is shown as its message. The start period covers the first two probes.
func TestHealthChangesAfterConsecutiveResults(t *testing.T) {
	for results, states := range map[string]string{
		"abcdef":       "....ee",
		"+abc":         "...c",
		"a++":          "..H",
		"+a+b++":       ".....H",
		"++ab+cde+f++": ".HHHHHHeeeeH",
		"+?+a?b?c":     "..HHHHHc",
	} {
		r := probedRig(t)
		h := r.Want.Spec.Health
		h.StartPeriod = blixardv1.Milliseconds(2 * h.IntervalMs())
		h.HealthyThreshold = 2
		h.UnhealthyThreshold = 3
		r.Want.Spec.RestartPolicy = restartNever
		for i, result := range results {
			r.finishWith(Probe, Done{Err: strings.Trim(string(result), "+"), Unknown: result == '?'})
			switch state := states[i : i+1]; state {
			case ".":
				r.wantHealth(undecided, "")
			case "H":
				r.wantHealth(healthy, "")
			default:
				r.wantHealth(unhealthy, state)
			}
			r.wantActionsAfter(probeInterval, Probe)
		}
	}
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

func TestUnhealthyVMIsRestartedAsFailure(t *testing.T) {
	for exit, code := range map[*Exit]int32{powerOff: 1, {Code: 3, Reason: "Exited"}: 3, {Code: 143, Reason: "Crashed"}: 143} {
		r := probedRig(t)
		r.Want.Spec.RestartPolicy = restartOnFailure
		r.Want.Spec.Health.UnhealthyThreshold = 2
		r.finishAction(Probe, "timeout")
		r.wantActionsAfter(probeInterval, Probe)
		r.now += probeTimeout + probeSlack
		r.finishAction(Probe, "refused")
		r.wantActions(Stop)
		r.wantStatus(stopping, "Unhealthy", "asked to power off")
		r.endGuest(exit)
		r.wantActions()
		r.wantStatus(failed, "Unhealthy", "2 times in a row, so the VM was ended: refused")
		r.wantHealth(0, "")
		wantEqual(t, r.Observation().ExitCode, code)
		r.Want.Spec.RestartPolicy = restartNever
		r.wantNoMoreActions()
		r.Want.Spec.RestartPolicy = restartOnFailure
		r.wantActions(Start)
	}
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

func TestRunIsStableOnlyAfterPassedProbe(t *testing.T) {
	for _, passes := range []bool{true, false} {
		for _, ran := range []int64{stableRun - second, stableRun} {
			r := crashingRig(t)
			r.addHealthCheck().Interval = blixardv1.Milliseconds(uint32(ran / milli))
			r.wantActions(Probe)
			first := Done{Err: "no agent", Unknown: true}
			failures := uint32(3)
			if passes {
				first = Done{}
				failures = 1
			}
			r.finishWith(Probe, first)
			r.wantActionsAfter(ran, Probe)
			wantEqual(t, r.Observation().Failures == 0, passes && ran == stableRun)
			r.finishAction(Probe, "refused")
			r.wantActions(Stop)
			r.now += second
			r.endGuest(powerOff)
			r.wantBackoff(failures, Start)
		}
	}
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
