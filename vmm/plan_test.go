package vmm

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestAssignedVMIsBuiltAndStartedOnce(t *testing.T) {
	r := newRig(t)
	wantEqual(t, r.wantActions(Build).Instance, instanceOf(0))
	r.wantStatus(building, "Building", "fetching")
	r.report = Report{Instance: instanceOf(0), Liveness: Down}
	r.wantNoMoreActions()
	r.finishAction(Build, "")
	wantEqual(t, r.wantActions(Start), &Action{ID: 2, Verb: Start, Instance: instanceOf(1), Assignment: r.Want, Host: r.host})
	r.wantStatus(starting, "Starting", "attempt 1")
	r.wantNoMoreActions()
	r.bootGuest()
	r.report.Ready = false
	r.wantActions()
	r.wantStatus(starting, "Starting", "not reported yet")
	r.report.Ready = true
	r.wantActions()
	r.wantStatus(running, "Running", "")
	wantEqual(t, r.Due(), never)
}

func TestAdoptedVMContinuesItsAttempts(t *testing.T) {
	r := adoptedRig(t)
	r.wantNoMoreActions()
	r.endGuest(crash)
	r.wantBackoff(1, Build)
	r.finishAction(Build, "")
	wantEqual(t, r.wantActions(Start).Instance, instanceOf(5))
}

func TestStartWaitsForLeaseMargin(t *testing.T) {
	r := newRig(t)
	r.leases[shortLease.ms] = r.now + startMargin
	r.wantActions(Build)
	wantEqual(t, r.Starved(), false)
	r.wantActionsAfter(1)
	r.wantStatus(pending, "NoLease", "no lease")
	wantEqual(t, r.Starved(), true)
	r.leases[shortLease.ms]++
	r.wantActions()
	r.wantStatus(building, "Building", "fetching")
	r.now++
	r.finishAction(Build, "")
	r.wantNoMoreActions()
	r.assignLease(noLease)
	r.wantActions(Start)
	wantEqual(t, r.Starved(), false)
}

func TestUnreportedStartIsRepeatedAsNewAttempt(t *testing.T) {
	r := builtRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.finishAction(Start, "")
	wantEqual(t, r.wantActionsAfter(firstReportTimeout, Start).Instance, instanceOf(2))
	r.bootGuest()
	r.endGuest(crash)
	r.restartVM()
	r.wantActions(Start)
	r.finishAction(Start, "")
	r.Observe(r.now, r.report) // still attempt 2
	wantEqual(t, r.wantActionsAfter(firstReportTimeout, Start).Instance, instanceOf(4))
}

func TestRestartPolicyDecidesAfterExit(t *testing.T) {
	type exitCase struct {
		policy   blixardv1.RestartPolicy
		exit     *Exit
		phase    logv1.Phase
		restarts bool
	}
	runCases(t, map[string]exitCase{
		"default":               {0, powerOff, failed, true},
		"always":                {restartAlways, powerOff, failed, true},
		"on failure, crash":     {restartOnFailure, crash, failed, true},
		"on failure, code 1":    {restartOnFailure, &Exit{Code: 1, Reason: "Exited", Message: "code 1"}, failed, true},
		"on failure, panic":     {restartOnFailure, &Exit{Code: 0, Reason: "Panicked", Message: "kernel panic"}, failed, true},
		"on failure, power off": {restartOnFailure, powerOff, stopped, false},
		"never, crash":          {restartNever, crash, failed, false},
		"never, power off":      {restartNever, powerOff, stopped, false},
	}, func(t *testing.T, c exitCase) {
		r := runningRig(t)
		r.Want.Spec.RestartPolicy = c.policy
		r.endGuest(c.exit)
		r.wantActions()
		r.wantStatus(c.phase, c.exit.Reason, c.exit.Message)
		wantEqual(t, r.Observation().ExitCode, c.exit.Code)
		wantEqual(t, r.Observation().Finished, !c.restarts)
		if c.restarts {
			r.wantBackoff(1, Start)
		} else {
			r.wantNoMoreActions()
		}
	})
}

// finishedRig returns a VM that has crashed under the policy "never", and whose backoff has passed.
func finishedRig(t *testing.T) *rig {
	r := adoptedRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.endGuest(crash)
	r.wantNoMoreActions()
	return r
}

// startRequests are the ways to start a finished VM.
var startRequests = changes{
	"a restart": (*rig).restartVM,
	"a new incarnation": func(r *rig) {
		r.replaceVM()
		r.wantActions(Remove)
		r.report = Report{}
		r.finishAction(Remove, "")
	},
}

// repeatReport delivers the last report again, as an executor may do at any time.
func (r *rig) repeatReport() { r.Observe(r.now, r.report) }

func TestNewSpecDoesNotStartFinishedVM(t *testing.T) {
	r := finishedRig(t)
	r.updateSpec()
	r.wantNoMoreActions()
}

func TestFinishedVMStartsOnRequest(t *testing.T) {
	runCases(t, startRequests, func(t *testing.T, request func(*rig)) {
		r := finishedRig(t)
		request(r)
		r.wantActions(Build)
		r.repeatReport() // must not finish the VM again
		r.finishAction(Build, "")

		start := r.wantActions(Start)
		wantValue(t, "the incarnation of the Start", start.Instance.Index, r.Want.Incarnation.Index)
	})
}

func TestRequestGivesFinishedVMOnlyOneStart(t *testing.T) {
	runCases(t, startRequests, func(t *testing.T, request func(*rig)) {
		r := finishedRig(t)
		request(r)
		r.wantActions(Build)
		r.finishAction(Build, "")
		r.wantActions(Start)

		r.finishAction(Start, "no memory")
		r.repeatReport() // is older than the request, and must not renew it
		r.wantNoMoreActions()
	})
}

func TestBlamelessExitRestartsAtOnceUnderAnyPolicy(t *testing.T) {
	for _, reason := range []vocab.VMReason{"Lapsed", "Interrupted", "HostRestarted", vocab.Rebooted} {
		r := runningRig(t)
		r.Want.Spec.RestartPolicy = restartNever
		r.now += 3 * second
		r.endGuest(&Exit{Code: 137, Reason: reason, Message: "the cause"})
		if reason == vocab.Rebooted {
			r.wantNoActionsFor(rebootPause - 3*second - 1)
			r.wantStatus(pending, reason, "the cause")
			r.now++
		}
		r.wantActions(Start)
		r.wantFailures(0)
		wantEqual(t, r.Observation().LastFailure, nil)
	}
}

func TestNothingWaitsJustAfterBootOfHost(t *testing.T) {
	r := adoptedRig(t)
	r.now = second
	r.endGuest(&Exit{Reason: vocab.Rebooted})
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Start)
	r.bootGuest()
	r.unassignVM()
	r.wantActions(Kill)
}

func TestExitWithoutRecordCountsAsKill(t *testing.T) {
	r := runningRig(t)
	r.endGuest(nil)
	r.wantActions()
	r.wantStatus(failed, "Killed", "shim was killed")
	wantEqual(t, r.Observation().ExitCode, 128+9)
}

// crashingRig returns a VM that has crashed twice, and whose third attempt is about to be reported as ready.
func crashingRig(t *testing.T) *rig {
	r := runningRig(t)
	for n := range uint32(2) {
		r.wantActions()
		r.endGuest(crash)
		r.wantBackoff(n+1, Start)
		r.wantFailures(n + 1)
		r.bootGuest()
	}
	return r
}

func TestStableRunResetsFailures(t *testing.T) {
	r := runningRig(t)
	r.endGuest(crash)
	r.wantBackoff(1, Start)
	r.bootGuest()
	r.report.Ready = false // the time of the boot does not count
	r.wantNoActionsFor(stableRun + second)
	r.report.Ready = true
	r.wantNoActionsFor(stableRun - 1)
	r.Observe(r.now, r.report)
	r.wantFailures(1)
	r.wantActionsAfter(1)
	r.wantFailures(0)
}

func TestExitAfterStableRunIsFirstFailure(t *testing.T) {
	for _, c := range []struct {
		ready    bool
		ran      int64
		failures uint32
	}{{true, stableRun - 1, 3}, {true, stableRun, 1}, {false, stableRun, 3}} {
		r := crashingRig(t)
		r.report.Ready = false
		r.wantNoActionsFor(second)
		r.report.Ready = c.ready
		r.wantActions()
		r.now += c.ran
		r.endGuest(crash)
		r.wantBackoff(c.failures, Start)
	}
}

func TestUserRequestEndsBackoff(t *testing.T) {
	runCases(t, changes{
		"restart": func(r *rig) { r.restartVM(); r.wantActions(Start) },
		"update":  func(r *rig) { r.updateSpec(); r.wantActions(Build) },
		"stop":    func(r *rig) { r.stopVM(); r.wantActions(); r.Want.Run = true; r.wantActions(Start) },
	}, func(t *testing.T, request func(*rig)) {
		r := crashingRig(t)
		r.endGuest(crash)
		r.wantActions()
		request(r)
		r.wantFailures(0)
	})
}

// hungRig returns a VM that was killed because its second attempt never became ready.
func hungRig(t *testing.T) *rig {
	r := runningRig(t)
	r.endGuest(crash)
	r.wantBackoff(1, Start)
	r.now += 3 * second
	r.bootGuest()
	r.report.Ready = false
	r.wantNoActionsFor(second)
	r.Observe(r.now, r.report)
	r.wantActionsAfter(bootTimeout-second+catchUpTime, Kill)
	r.report.Ready = true // too late
	r.wantActionsAfter(killRetry, Kill)
	r.endGuest(&Exit{Code: 137, Reason: "Killed", Message: "by a signal"})
	return r
}

// Seed 4005174: the guest became ready while the daemon was paused.
func TestPausedDaemonAwaitsReportOfBoot(t *testing.T) {
	r := adoptedRig(t)
	r.report.Ready = false
	r.wantActions()

	r.now += 2 * bootTimeout
	r.wantNoActionsFor(second)
	r.report.Ready = true
	r.wantNoMoreActions()
}

func TestBootTimeoutIsFailure(t *testing.T) {
	r := hungRig(t)
	r.wantActions()
	r.wantStatus(failed, "BootTimedOut", "did not become ready")
	wantEqual(t, r.Observation().ExitCode, 137)
	r.wantBackoff(2, Start)
	r.bootGuest()
	r.wantNoMoreActions()
}

func TestPolicyNeverAppliesAfterBootTimeout(t *testing.T) {
	r := hungRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.wantNoMoreActions()
	r.wantStatus(failed, "BootTimedOut", "did not become ready")
}

func TestPolicyNeverAppliesToFailedStartAfterStop(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.restartVM()
	r.wantActions(Stop)
	r.wantActionsAfter(grace, Kill)
	r.endGuest(nil)
	r.wantActions(Start)
	r.finishAction(Start, "no memory")
	r.wantNoMoreActions()
	r.wantStatus(failed, "StartFailed", "no memory")
	r.stopVM()
	r.wantActions()
	wantEqual(t, strings.Contains(r.Observation().Message, "was killed"), false)
}

// beginStop stops the VM as its user would, and requires the Stop.
func (r *rig) beginStop() {
	r.t.Helper()
	r.stopVM()
	r.wantActions(Stop)
	r.wantStatus(stopping, "Stopping", "asked to power off")
}

// stoppedRig returns a VM that its user has stopped, and whose hypervisor has then exited with an error. Its restart policy is "never".
func stoppedRig(t *testing.T, answer func(*rig)) *rig {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.beginStop()
	answer(r)

	r.endGuest(crash)
	r.wantNoMoreActions()
	return r
}

// startStoppedVM starts the VM in the same run generation, and boots its guest.
func (r *rig) startStoppedVM() {
	r.t.Helper()
	r.Want.Run = true
	r.wantActions(Start)
	r.bootGuest()
}

func TestStopKillsOnlyAfterGrace(t *testing.T) {
	r := runningRig(t)
	r.beginStop()
	r.wantActionsAfter(grace, Kill)
	r.wantStatus(stopping, "Stopping", "was killed")
}

func TestKillIsRepeatedWhileProcessLives(t *testing.T) {
	r := runningRig(t)
	r.beginStop()
	r.wantActionsAfter(grace, Kill)
	r.wantActionsAfter(killRetry, Kill)
}

func TestExitDuringStopIsNotAFailure(t *testing.T) {
	runCases(t, answersToStop, func(t *testing.T, answer func(*rig)) {
		r := stoppedRig(t, answer)
		r.wantStatus(stopped, "Stopped", "by its user")
		wantValue(t, "the last failure", r.Observation().LastFailure, nil)
	})
}

func TestStoppedVMStartsAgainUnderPolicyNever(t *testing.T) {
	runCases(t, answersToStop, func(t *testing.T, answer func(*rig)) {
		r := stoppedRig(t, answer)
		r.Want.Run = true
		r.wantActions(Start)
	})
}

func TestEachStopHasItsOwnGracePeriod(t *testing.T) {
	runCases(t, answersToStop, func(t *testing.T, firstAnswer func(*rig)) {
		r := stoppedRig(t, firstAnswer)
		r.startStoppedVM()

		r.beginStop()
		r.wantActionsAfter(grace, Kill)
	})
}

func TestStoppedVMMentionsKillOnlyIfLastStopNeededIt(t *testing.T) {
	const (
		plain    = "the VM was stopped by its user"
		withKill = plain + "; it did not power off within its grace time, and was killed"
	)
	type stopCase struct {
		answers     []func(*rig) // one for each stop
		wantMessage string
	}
	runCases(t, map[string]stopCase{
		"not after a power-off":                     {[]func(*rig){obeyStop}, plain},
		"after a kill that follows a power-off":     {[]func(*rig){obeyStop, ignoreStop}, withKill},
		"not after a power-off that follows a kill": {[]func(*rig){ignoreStop, obeyStop}, plain},
	}, func(t *testing.T, c stopCase) {
		r := stoppedRig(t, c.answers[0])
		for _, answer := range c.answers[1:] {
			r.startStoppedVM()
			r.beginStop()
			answer(r)
			r.endGuest(crash)
			r.wantNoMoreActions()
		}
		wantValue(t, "the message", r.Observation().Message, c.wantMessage)
	})
}

func TestStopWithoutGraceStillPressesPowerButton(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.StopGrace = nil
	r.stopVM()
	r.wantActions(Stop)
	r.wantActionsAfter(1, Kill)
}

var killedByHost = &Exit{Code: codeSIGKILL, Reason: vocab.Killed}

// stopAndKill stops the VM, requires the Kill after a delay, and reports the exit.
func (r *rig) stopAndKill(delay int64, exit *Exit) {
	r.t.Helper()
	r.beginStop()
	r.wantActionsAfter(delay, Kill)
	r.report.KilledAfterMs = r.last[Kill].GraceMs
	r.endGuest(exit)
}

func TestKillAfterGraceOrLeaseIsReported(t *testing.T) {
	type killCase struct {
		end  func(*rig)
		want *logv1.Kill
	}
	runCases(t, map[string]killCase{
		"a kill after the grace period has that period": {
			end:  func(r *rig) { r.stopAndKill(grace, killedByHost) },
			want: &logv1.Kill{Attempt: 1, GraceMs: grace / milli},
		},
		"a kill by an earlier daemon has the period of the report": {
			end: func(r *rig) {
				r.report.KilledAfterMs = 7
				r.endGuest(killedByHost)
			},
			want: &logv1.Kill{Attempt: 1, GraceMs: 7},
		},
		"a kill at the end of the lease has no period": {
			end:  func(r *rig) { r.endGuest(&Exit{Code: codeSIGKILL, Reason: vocab.Lapsed}) },
			want: &logv1.Kill{Attempt: 1},
		},
		"a kill of a suspended guest in another epoch has no period, even during a stop": {
			end: func(r *rig) {
				r.beginStop()
				r.suspendGuest()
				r.report.Epoch++
				r.wantActions(Kill)
				r.endGuest(killedByHost)
			},
			want: &logv1.Kill{Attempt: 1},
		},
	}, func(t *testing.T, c killCase) {
		r := runningRig(t)
		c.end(r)
		r.planWithoutStart()
		wantValue(t, "the last kill", r.Observation().LastKill, c.want)
	})
}

func TestOtherExitIsNotReportedAsKill(t *testing.T) {
	runCases(t, changes{
		"the guest powers off just before the Kill": func(r *rig) { r.stopAndKill(grace, powerOff) },
		"another program kills the hypervisor":      func(r *rig) { r.endGuest(&Exit{Code: codeSIGKILL, Reason: vocab.Crashed}) },
		"the user has set no grace period": func(r *rig) {
			r.Want.Spec.StopGrace = nil
			r.stopAndKill(1, killedByHost)
		},
	}, func(t *testing.T, end func(*rig)) {
		r := runningRig(t)
		end(r)
		r.planWithoutStart()
		wantValue(t, "the last kill", r.Observation().LastKill, nil)
	})
}

// The daemon that has stopped the VM is gone, so only the report shows that the exit was requested.
func TestStopOfEarlierDaemonIsNoFailure(t *testing.T) {
	r := adoptedRig(t)
	r.stopVM()
	r.endGuest(&Exit{Code: codeSIGKILL, Reason: vocab.Killed})
	r.report.Stopped = true
	r.report.KilledAfterMs = 1000
	r.wantNoMoreActions()

	if got := r.Observation(); got.LastFailure != nil || !strings.Contains(got.Message, "killed") {
		t.Errorf("got %v, want no failure, and a message about the kill", got)
	}
}

func TestStopWaitsForPendingStart(t *testing.T) {
	r := builtRig(t)
	r.report = reportOf(r.last[Start])
	r.stopVM()
	r.wantNoMoreActions()
	r.finishAction(Start, "")
	r.wantActions(Stop)
}

func TestRestartStopsOldInstanceAfterBuild(t *testing.T) {
	runCases(t, changes{
		"restart":    (*rig).restartVM,
		"when built": func(r *rig) { r.Want.RestartWhenBuilt = true; r.wantActions(); r.updateSpec() },
	}, func(t *testing.T, request func(*rig)) {
		r := adoptedRig(t)
		request(r)
		r.wantActions(Build)
		r.wantNoMoreActions()
		r.finishAction(Build, "")
		r.wantActions(Stop)
		r.updateSpec() // a stop that has begun is completed
		r.wantActionsAfter(grace, Kill)
		r.endGuest(nil)
		r.wantActions(Build)
		r.finishAction(Build, "")
		r.wantActions(Start)
		r.bootGuest()
		r.wantNoMoreActions()
	})
}

func TestRequestedExitResetsFailures(t *testing.T) {
	r := crashingRig(t)
	r.Want.RestartWhenBuilt = true
	r.updateSpec()
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Stop)
	r.endGuest(crash)
	r.wantActions(Start)
	r.wantFailures(0)
}

func TestNewSpecIsBuiltWhileVMRuns(t *testing.T) {
	r := runningRig(t)
	for range 2 { // each spec has its own backoff
		r.updateSpec()
		r.wantActions(Build)
		wantEqual(t, r.Observation().BuildMessage, "")
		for n := range uint32(2) {
			r.finishAction(Build, "syntax error")
			r.wantBackoff(n+1, Build)
		}
		r.finishAction(Build, "syntax error")
		r.wantStatus(running, "Running", "")
		r.wantFailures(0)
		wantEqual(t, r.Observation().BuildMessage, "syntax error")
	}
	r.wantBackoff(3, Build)
	r.finishAction(Build, "")
	wantEqual(t, r.Observation().BuildMessage, "")
	r.wantNoMoreActions()
}

func TestRunningSpecIsRebuiltOnlyForUnknownRunner(t *testing.T) {
	for _, spec := range []*blixardv1.VMSpec{
		{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}}, {Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{}}},
	} {
		r := adoptedRig(t)
		r.Want.Spec = spec
		r.wantActions(Build)
		r.finishAction(Build, "no network")
		r.Want.Runner = &logv1.Runner{}
		r.wantNoMoreActions()
		wantEqual(t, r.Observation().BuildMessage, "")
	}
}

func TestFailedFirstBuildFailsVM(t *testing.T) {
	r := newRig(t)
	r.wantActions(Build)
	for n := range uint32(3) {
		r.finishAction(Build, "syntax error")
		r.wantActions()
		r.wantStatus(failed, "BuildFailed", "syntax error")
		r.wantBackoff(n+1, Build)
	}
	r.finishAction(Build, "syntax error")
	r.updateSpec()
	r.wantActions(Build)
	r.wantFailures(0)
}

func TestBuildThatReplacesCancelledOneCounts(t *testing.T) {
	r := newRig(t)
	r.wantActions(Build)
	r.stopVM()
	r.wantActions(Kill)
	r.restartVM()
	r.updateSpec()
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Start)
}

// The next daemon begins with attempt 1, so it may start the instance that this action would have declared dead.
func TestCancelledBuildNamesNoAttemptOfEarlierIncarnation(t *testing.T) {
	r := newRig(t)
	r.attempt = 1
	r.incarnation = r.Want.Incarnation.Index - 1
	r.wantActions(Build)
	r.stopVM()
	wantEqual(t, r.wantActions(Kill).Instance, instanceOf(0))
}

func TestNewerSpecReplacesPendingBuild(t *testing.T) {
	r := newRig(t)
	old := r.wantActions(Build)
	r.updateSpec()
	r.wantActions(Build)
	r.Finish(r.now, Done{Action: old.ID})
	r.wantNoMoreActions()
	r.updateSpec()
	r.finishAction(Build, "")
	r.wantActions(Build)
}

func TestUnneededBuildIsCancelledOnce(t *testing.T) {
	runCases(t, changes{"stop": (*rig).stopVM, "delete": (*rig).deleteVM, "unassign": (*rig).unassignVM}, func(t *testing.T, change func(*rig)) {
		for _, files := range []Report{{}, {Instance: instanceOf(0), Liveness: Down}} {
			r := newRig(t)
			r.wantActions(Build)
			r.report = files
			change(r)
			r.wantActions(Kill)
			r.wantNoMoreActions()
			wantEqual(t, r.Idle(), false)
			r.finishAction(Build, "")
			r.wantStatus(pending, "Cancelled", "was cancelled")
			r.Want = newRig(t).Want
			r.wantActions(Build)
			r.finishAction(Build, "")
			r.wantActions(Start)
		}
	})
}

func TestStopKeepsBuildOfVMThatRan(t *testing.T) {
	r := runningRig(t)
	r.updateSpec()
	r.wantActions(Build)
	r.stopVM()
	r.endGuest(powerOff)
	r.wantNoMoreActions()
}

func TestVMThatIsAssignedStoppedIsNotBuilt(t *testing.T) {
	for _, files := range []Report{{}, {Instance: instanceOf(0), Liveness: Down}} {
		r := newRig(t)
		r.report = files
		r.stopVM()
		r.wantNoMoreActions()
		r.wantStatus(stopped, "Stopped", "by its user")
	}
}

// updateWithFallback assigns a new spec, and keeps the current one as the fallback.
func (r *rig) updateWithFallback() {
	w := r.Want
	w.Fallback = &logv1.Generation{
		SpecGeneration: w.SpecGeneration, Spec: w.Spec, Pins: &logv1.Pins{Nixpkgs: "old"}, Runner: &logv1.Runner{StorePath: "/old"},
	}
	w.Spec = &blixardv1.VMSpec{Vcpus: 2, RestartPolicy: w.Spec.RestartPolicy}
	w.Fresh = true
	r.updateSpec()
}

func TestFallbackRunsUntilNewSpecIsBuilt(t *testing.T) {
	r := runningRig(t)
	r.endGuest(crash)
	r.updateWithFallback()
	r.restartVM()
	want := newRig(t).Want
	want.Pins = r.Want.Fallback.Pins
	want.Runner = r.Want.Fallback.Runner
	wantEqual(t, r.wantActions(Build, Start).Assignment, want)
	r.bootGuest()
	r.endGuest(crash)
	r.wantBackoff(1, Start)
	r.bootGuest()
	r.wantNoMoreActions()
	r.finishAction(Build, "")
	r.wantActions(Stop)
	r.endGuest(powerOff)
	wantEqual(t, r.wantActions(Start).Assignment, r.Want)
}

// The volume of an image would take the file out of the directory, where the fallback's runner looks for it.
func TestFallbackOpensOnlyTheDisksOfItsSpec(t *testing.T) {
	r := runningRig(t)
	r.endGuest(crash)
	r.updateWithFallback()
	r.Want.Fallback.Spec = &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{}}}
	for _, disk := range []string{"var.img", "directory"} {
		r.Want.Volumes = append(r.Want.Volumes, &logv1.VolumeConfig{Disk: disk, Volume: &logv1.DesiredVolume{Owner: "1-1"}})
	}
	r.restartVM()

	opened := r.wantActions(Build, Start).Assignment.Volumes
	wantEqual(t, len(opened), 1)
	wantEqual(t, opened[0].Disk, "directory")
}

// The Start of a fallback spec may have to build it, which can take an hour.
func TestStartOfFallbackIsCancelled(t *testing.T) {
	runCases(t, map[string]func(*rig){"stop": (*rig).stopVM, "delete": (*rig).deleteVM, "unassign": (*rig).unassignVM, "replace": (*rig).replaceVM}, func(t *testing.T, end func(*rig)) {
		r := newRig(t)
		r.report = Report{Instance: instanceOf(0), Liveness: Down}
		r.updateWithFallback()
		r.wantActions(Build, Start)
		r.wantNoMoreActions()
		end(r)
		r.wantActions(Kill)
		r.wantActionsAfter(killRetry, Kill)
		r.finishAction(Build, "cancelled")
		r.finishAction(Start, "cancelled")
		r.wantFailures(0)
	})
}

func TestFallbackStartsOncePerRequest(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.endGuest(crash)
	for range 2 {
		r.restartVM()
		if r.Want.Fallback == nil {
			r.updateWithFallback()
		}
		r.updateSpec()
		r.wantActions(Build, Start)
		wantEqual(t, r.Observation().BuildMessage, "")
		r.bootGuest()
		r.endGuest(crash)
		r.wantNoMoreActions()
		r.finishAction(Build, "syntax error")
		r.wantBackoff(1, Build)
		r.finishAction(Build, "syntax error")
		r.wantStatus(failed, crash.Reason, crash.Message)
	}
}

func TestFallbackIsNotOlderThanLastStart(t *testing.T) {
	r := builtRig(t)
	r.finishAction(Start, "no memory")
	r.updateWithFallback()
	r.Want.Fallback.SpecGeneration--
	r.restartVM()
	r.wantActions(Build)
	r.wantNoMoreActions()
	r.Want.Fallback.SpecGeneration++
	r.wantActions(Start)
	r.finishAction(Start, "no memory")
	r.Want.Fallback.SpecGeneration--
	r.restartVM()
	r.replaceVM() // nothing of this incarnation was started
	w := r.wantActions(Build, Start).Assignment
	wantEqual(t, []uint32{w.SpecGeneration, w.RunGeneration}, []uint32{19, 12})
}

func TestFallbackAsFirstStartFulfilsRequest(t *testing.T) {
	r := newRig(t)
	r.report = Report{Instance: instanceOf(0), Liveness: Down}
	r.updateWithFallback()
	r.wantActions(Build, Start)
	r.bootGuest()
	r.finishAction(Build, "")
	r.wantNoMoreActions()
}

// failedPauseRig returns a VM whose first Pause has failed with "no monitor".
func failedPauseRig(t *testing.T) *rig {
	r := runningRig(t)
	r.Want.Paused = true
	r.wantActions(Pause)
	r.finishAction(Pause, "no monitor")
	return r
}

// failedResumeRig returns a paused VM whose first Resume has failed with "no socket".
func failedResumeRig(t *testing.T) *rig {
	r := runningRig(t)
	r.report.Paused = true
	r.wantActions(Resume)
	r.finishAction(Resume, "no socket")
	return r
}

func TestFailedPauseIsReportedAndRepeated(t *testing.T) {
	r := failedPauseRig(t)
	r.wantActionsAfter(pauseRetry, Pause)
	r.wantStatus(running, "PauseFailed", "no monitor")
}

func TestFailedResumeIsReportedAndRepeated(t *testing.T) {
	r := failedResumeRig(t)
	r.wantActionsAfter(pauseRetry, Resume)
	r.wantStatus(paused, "ResumeFailed", "no socket")
}

func TestSuccessfulPauseClearsErrorOfEarlierOne(t *testing.T) {
	r := failedPauseRig(t)
	r.wantActionsAfter(pauseRetry, Pause)
	r.finishAction(Pause, "")

	r.wantActions()
	r.wantStatus(running, "Running", "") // the pause is not reported yet
}

func TestResumeDoesNotWaitForRetryTimeOfPause(t *testing.T) {
	r := runningRig(t)
	r.Want.Paused = true
	r.wantActions(Pause)
	r.finishAction(Pause, "")
	r.report.Paused = true

	r.Want.Paused = false
	r.wantActions(Resume)
	r.wantStatus(paused, "Resuming", "")
}

func TestWithdrawnResumeLeavesNoErrorOrDelay(t *testing.T) {
	r := failedResumeRig(t)
	r.Want.Paused = true
	r.wantActions()
	r.wantStatus(paused, "Paused", "")

	r.Want.Paused = false
	r.wantActions(Resume)
	r.wantStatus(paused, "Resuming", "")
}

func TestPausedVMIsPausedAgainAfterEachStart(t *testing.T) {
	r := runningRig(t)
	r.Want.Paused = true
	for n, boots := range []bool{false, true} {
		r.wantActions(Pause)
		r.wantStatus(running, "Running", "")
		r.finishAction(Pause, "no monitor")
		r.endGuest(crash)
		r.wantBackoff(uint32(n+1), Start)
		r.bootGuest()
		r.report.Ready = !boots
	}
	r.wantActions()
}

func TestResumeErrorEndsWhenGuestRuns(t *testing.T) {
	r := runningRig(t)
	r.report.Paused = true
	r.wantActions(Resume)
	r.finishAction(Resume, "timeout")
	r.report.Paused = false
	r.wantActions()
	r.wantStatus(running, "Running", "")
}

func TestFullDiskIsNotPauseByUser(t *testing.T) {
	r := runningRig(t)
	r.report.Paused = true
	r.report.DiskFull = true
	r.wantNoMoreActions()
	r.wantStatus(paused, vocab.DiskFull, "is full")
	r.Want.Paused = true
	r.wantActions(Pause)
}

type leaseChange struct {
	from, to leaseBound
	loosest  leaseBound // lets the VM run as long as either of the two
}

var (
	shorterLease = leaseBound{shortLease.class, 4000}

	// The class and the length are loosened separately, so a change from or to no lease keeps the length of the other.
	noLeaseWithLength = leaseBound{noLease.class, shortLease.ms}

	leaseChanges = map[string]leaseChange{
		"to a looser class":   {from: shortLease, to: longLease, loosest: longLease},
		"to a stricter class": {from: longLease, to: shortLease, loosest: longLease},
		"to a shorter length": {from: shortLease, to: shorterLease, loosest: shortLease},
		"to a longer length":  {from: shorterLease, to: shortLease, loosest: shortLease},
		"to no lease":         {from: shortLease, to: noLease, loosest: noLeaseWithLength},
		"from no lease":       {from: noLease, to: shortLease, loosest: noLeaseWithLength},
	}
)

func (r *rig) reportLease(lease leaseBound) {
	r.report.Lease = lease.class
	r.report.LeaseMs = lease.ms
}

// rebindingRig returns a VM whose Rebind for the change is pending.
func rebindingRig(t *testing.T, change leaseChange) *rig {
	r := adoptedRig(t)
	r.leases[shorterLease.ms] = never
	r.reportLease(change.from)
	r.assignLease(change.to)
	r.wantActions(Rebind)
	return r
}

func TestRebindReportsLooserLeaseUntilConfirmed(t *testing.T) {
	runCases(t, leaseChanges, func(t *testing.T, change leaseChange) {
		r := rebindingRig(t, change)
		r.wantLease(change.loosest)

		// The result of the action is not a confirmation. Only the report is.
		r.finishAction(Rebind, "")
		r.wantLease(change.loosest)

		r.reportLease(change.to)
		r.wantActions()
		r.wantLease(change.to)
	})
}

func TestRebindIsRepeatedUntilLeaseIsReported(t *testing.T) {
	runCases(t, leaseChanges, func(t *testing.T, change leaseChange) {
		r := rebindingRig(t, change)
		r.finishAction(Rebind, "")
		r.wantActionsAfter(second, Rebind)

		r.finishAction(Rebind, "")
		r.reportLease(change.to)
		r.wantNoMoreActions()
		r.wantLease(change.to)
	})
}

// A Rebind may take effect although it has failed, or although no report shows it yet.
func TestWithdrawnRebindIsUndone(t *testing.T) {
	for _, err := range []string{"", "timeout"} {
		for _, looser := range []leaseBound{longLease, {shortLease.class, longLease.ms}, {noLease.class, shortLease.ms}} {
			r := runningRig(t)
			r.assignLease(looser)
			r.wantActions(Rebind)
			r.finishAction(Rebind, err)
			r.Observe(r.now, r.report)
			r.assignLease(shortLease)
			r.wantActionsAfter(second, Rebind)
			r.finishAction(Rebind, "timeout")
			r.wantLease(looser)
			r.wantActionsAfter(second, Rebind)
			r.finishAction(Rebind, "")
			r.wantLease(shortLease)
			r.wantNoMoreActions()
		}
	}
}

func TestPendingRebindOfEarlierDaemonIsReportedAndUndone(t *testing.T) {
	r := adoptedRig(t)
	r.report.PendingLeaseMs = longLease.ms
	r.wantActions(Rebind)
	r.wantLease(leaseBound{shortLease.class, longLease.ms})
	r.finishAction(Rebind, "")
	r.report.PendingLeaseMs = 0
	r.wantNoMoreActions()
	r.wantLease(shortLease)
}

func TestNewEpochRebindsOnceHostHasLease(t *testing.T) {
	r := runningRig(t)
	r.host.Epoch++
	clear(r.leases)
	r.wantNoMoreActions()
	wantEqual(t, r.Starved(), true)
	r.leases[shortLease.ms] = never
	r.wantActions(Rebind)
	r.finishAction(Rebind, "timeout")
	r.report.Epoch++
	r.wantActionsAfter(second, Rebind)
	r.finishAction(Rebind, "timeout")
	r.endGuest(&Exit{Reason: "Lapsed"})
	r.wantActions(Start)
	r.bootGuest()
	r.wantNoMoreActions()
}

func TestVMWithoutLeaseIgnoresEpoch(t *testing.T) {
	r := adoptedRig(t)
	r.assignLease(noLease)
	r.report.Lease = noLease.class
	r.report.LeaseMs = 0
	r.report.Epoch = 0
	r.wantNoMoreActions()
}

// removingRig returns a deleted VM whose guest has powered off, and whose Remove is pending.
func removingRig(t *testing.T) *rig {
	r := runningRig(t)
	r.deleteVM()
	r.wantActions(Stop)
	r.endGuest(powerOff)
	r.wantActions(Remove)
	return r
}

// completeRemove lets the pending Remove succeed, and reports that no files are left.
func (r *rig) completeRemove() {
	r.t.Helper()
	r.report = Report{}
	r.finishAction(Remove, "")
	r.wantNoMoreActions()
}

func TestDeletedVMIsStoppedBeforeItIsRemoved(t *testing.T) {
	r := runningRig(t)
	r.deleteVM()
	r.wantActions(Stop)
	r.wantStatus(deleting, "Deleting", "asked to power off")

	r.endGuest(powerOff)
	r.wantActions(Remove)
	r.wantStatus(stopped, "Stopped", "was stopped")
}

func TestFailedRemoveIsRepeatedUntilItSucceeds(t *testing.T) {
	runCases(t, changes{
		"while files are reported":      func(*rig) {},
		"even if no files are reported": func(r *rig) { r.report = Report{} },
	}, func(t *testing.T, reportFiles func(*rig)) {
		r := removingRig(t)
		reportFiles(r)
		r.finishAction(Remove, "device busy")
		r.wantStatus(deleting, "RemoveFailed", "device busy")
		wantValue(t, "Removed after the failure", r.Removed(), false)

		r.wantActionsAfter(second, Remove)
		r.completeRemove()
		wantValue(t, "Removed after the success", r.Removed(), true)
	})
}

func TestRemovalIsAcknowledgedWhileVMIsAssigned(t *testing.T) {
	r := removingRig(t)
	r.completeRemove()
	r.wantStatus(deleting, "Removed", "nothing")
	r.wantAcknowledged(true)

	r.unassignVM()
	r.wantNoMoreActions()
	r.wantAcknowledged(false)
}

func TestRemovedVMIsIdleOnlyWithoutAssignment(t *testing.T) {
	r := removingRig(t)
	r.completeRemove()
	wantValue(t, "Idle with the assignment", r.Idle(), false)

	r.unassignVM()
	r.wantNoMoreActions()
	wantValue(t, "Idle without the assignment", r.Idle(), true)
}

func TestRemovalDoesNotWaitForBackoff(t *testing.T) {
	r := runningRig(t)
	r.endGuest(crash)
	r.wantActions()
	r.deleteVM()
	r.wantActions(Remove)
	r.finishAction(Remove, "")
	wantEqual(t, r.Removed(), false)
	r.report = Report{}
	r.wantActions()
	wantEqual(t, r.Removed(), true)
}

func TestFilesAfterRemovalAreRemovedAgain(t *testing.T) {
	runCases(t, changes{
		"Build":   func(r *rig) { r.updateSpec(); r.wantActions(Build); r.finishAction(Build, "failed") },
		"Start":   func(r *rig) { r.wantActions(Start); r.finishAction(Start, "failed") },
		"Receive": func(r *rig) { r.assignTarget(); r.wantActions(Receive); r.finishAction(Receive, "failed") },
		"report":  func(r *rig) { r.Observe(r.now, Report{Instance: instanceOf(0), Liveness: Down}) },
	}, func(t *testing.T, leaveFiles func(*rig)) {
		r := newRig(t)
		r.wantActions(Build)
		r.finishAction(Build, "")
		r.deleteVM()
		r.wantActions(Remove)
		r.finishAction(Remove, "")
		r.Want.Remove = false
		leaveFiles(r)
		r.deleteVM()
		r.wantActions(Remove)
	})
}

func TestRemoveUnlessRunKeepsVMThatMayHaveRun(t *testing.T) {
	for _, c := range []struct {
		report Report
		verbs  []Verb
	}{
		{Report{}, []Verb{Remove}},
		{Report{Liveness: Down, NeverRun: true}, []Verb{Remove}},
		{Report{Liveness: Down}, nil},
		{Report{Liveness: Alive, NeverRun: true}, nil},
	} {
		r := adoptedRig(t)
		r.deleteVM()
		r.Want.UnlessRun = true
		r.report.Liveness = c.report.Liveness
		r.report.NeverRun = c.report.NeverRun
		r.report.Ready = false
		r.wantActions(c.verbs...)
		wantEqual(t, r.Observation().NeverRun, c.verbs != nil)
	}
}

func TestEndKillsVMAndKeepsFiles(t *testing.T) {
	r := runningRig(t)
	r.updateSpec()
	r.wantActions(Build)
	r.plan = r.End
	r.wantActions(Kill)
	r.endGuest(nil)
	r.wantActions() // that Kill has also ended the Build
	r.wantStatus(stopped, "Stopped", "was stopped")
	r.finishAction(Build, "cancelled")
	r.wantNoMoreActions()
}

// An executor may report a VM as alive and not ready while its processes exit.
func TestExitAfterLongRunIsNotABootTimeout(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartOnFailure
	r.wantNoActionsFor(2 * bootTimeout)
	r.report.Ready = false
	r.wantActions()
	r.endGuest(powerOff)
	r.wantNoMoreActions()
	r.wantStatus(stopped, powerOff.Reason, powerOff.Message)
}

// A Rebind of an earlier daemon may still take effect, until a newer one is confirmed.
func TestPendingLeaseIsResolvedByRebind(t *testing.T) {
	r := runningRig(t)
	wantEqual(t, r.MayUseOtherLease(), false)
	r.report.PendingLeaseMs = r.Want.LeaseMs
	r.wantActions(Rebind)
	r.finishAction(Rebind, "")
	wantEqual(t, r.MayUseOtherLease(), true)
	r.report.PendingLeaseMs = 0
	r.wantNoMoreActions()
	wantEqual(t, r.MayUseOtherLease(), false)
}
