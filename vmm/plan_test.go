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
	wantEqual(t, r.wantOrders(Build).Instance, instanceOf(0))
	r.wantStatus(building, "Building", "fetching")
	r.report = Report{Instance: instanceOf(0), Liveness: Down}
	r.wantNoMoreOrders()
	r.finishOrder(Build, "")
	wantEqual(t, r.wantOrders(Start), &Action{ID: 2, Verb: Start, Instance: instanceOf(1), Assignment: r.Want, Host: r.host})
	r.wantStatus(starting, "Starting", "attempt 1")
	r.wantNoMoreOrders()
	r.bootGuest()
	r.report.Ready = false
	r.wantOrders()
	r.wantStatus(starting, "Starting", "not reported yet")
	r.report.Ready = true
	r.wantOrders()
	r.wantStatus(running, "Running", "")
	wantEqual(t, r.Due(), never)
}

func TestAdoptedVMContinuesItsAttempts(t *testing.T) {
	r := adoptedRig(t)
	r.wantNoMoreOrders()
	r.endGuest(crash)
	r.wantBackoff(1, Build)
	r.finishOrder(Build, "")
	wantEqual(t, r.wantOrders(Start).Instance, instanceOf(5))
}

func TestStartWaitsForLeaseMargin(t *testing.T) {
	r := newRig(t)
	r.leases[shortLease.ms] = r.now + startMargin
	r.wantOrders(Build)
	wantEqual(t, r.Starved(), false)
	r.wantOrdersAfter(1)
	r.wantStatus(pending, "NoLease", "no lease")
	wantEqual(t, r.Starved(), true)
	r.leases[shortLease.ms]++
	r.wantOrders()
	r.wantStatus(building, "Building", "fetching")
	r.now++
	r.finishOrder(Build, "")
	r.wantNoMoreOrders()
	r.assignLease(noLease)
	r.wantOrders(Start)
	wantEqual(t, r.Starved(), false)
}

func TestUnreportedStartIsRepeatedAsNewAttempt(t *testing.T) {
	r := builtRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.finishOrder(Start, "")
	wantEqual(t, r.wantOrdersAfter(firstReportTimeout, Start).Instance, instanceOf(2))
	r.bootGuest()
	r.endGuest(crash)
	r.restartVM()
	r.wantOrders(Start)
	r.finishOrder(Start, "")
	r.Observe(r.now, r.report) // still attempt 2
	wantEqual(t, r.wantOrdersAfter(firstReportTimeout, Start).Instance, instanceOf(4))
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
		"on failure, code 1":    {restartOnFailure, &Exit{1, "Exited", "code 1"}, failed, true},
		"on failure, panic":     {restartOnFailure, &Exit{0, "Panicked", "kernel panic"}, failed, true},
		"on failure, power off": {restartOnFailure, powerOff, stopped, false},
		"never, crash":          {restartNever, crash, failed, false},
		"never, power off":      {restartNever, powerOff, stopped, false},
	}, func(t *testing.T, c exitCase) {
		r := runningRig(t)
		r.Want.Spec.RestartPolicy = c.policy
		r.endGuest(c.exit)
		r.wantOrders()
		r.wantStatus(c.phase, c.exit.Reason, c.exit.Message)
		wantEqual(t, r.Observation().ExitCode, c.exit.Code)
		wantEqual(t, r.Observation().Finished, !c.restarts)
		if c.restarts {
			r.wantBackoff(1, Start)
		} else {
			r.wantNoMoreOrders()
		}
	})
}

func TestFinishedVMStartsOnlyOnRequest(t *testing.T) {
	runCases(t, changes{
		"restart": (*rig).restartVM,
		"new incarnation": func(r *rig) {
			r.replaceVM()
			r.wantOrders(Remove)
			r.report = Report{}
			r.finishOrder(Remove, "")
		},
	}, func(t *testing.T, request func(*rig)) {
		r := adoptedRig(t)
		r.Want.Spec.RestartPolicy = restartNever
		r.endGuest(crash)
		r.updateSpec()
		r.wantNoMoreOrders()
		request(r)
		r.wantOrders(Build)
		r.Observe(r.now, r.report)
		r.finishOrder(Build, "")
		wantEqual(t, r.wantOrders(Start).Instance.Index, r.Want.Incarnation.Index)
		r.finishOrder(Start, "no memory")
		r.Observe(r.now, r.report)
		r.wantNoMoreOrders()
	})
}

func TestBlamelessExitRestartsAtOnceUnderAnyPolicy(t *testing.T) {
	for _, reason := range []vocab.VMReason{"Lapsed", "Interrupted", "HostRestarted", vocab.Rebooted} {
		r := runningRig(t)
		r.Want.Spec.RestartPolicy = restartNever
		r.now += 3 * second
		r.endGuest(&Exit{137, reason, "the cause"})
		if reason == vocab.Rebooted {
			r.wantNoOrdersFor(rebootPause - 3*second - 1)
			r.wantStatus(pending, reason, "the cause")
			r.now++
		}
		r.wantOrders(Start)
		r.wantFailures(0)
		wantEqual(t, r.Observation().LastFailure, nil)
	}
}

func TestNothingWaitsJustAfterBootOfHost(t *testing.T) {
	r := adoptedRig(t)
	r.now = second
	r.endGuest(&Exit{Reason: vocab.Rebooted})
	r.wantOrders(Build)
	r.finishOrder(Build, "")
	r.wantOrders(Start)
	r.bootGuest()
	r.unassignVM()
	r.wantOrders(Kill)
}

func TestExitWithoutRecordCountsAsKill(t *testing.T) {
	r := runningRig(t)
	r.endGuest(nil)
	r.wantOrders()
	r.wantStatus(failed, "Killed", "shim was killed")
	wantEqual(t, r.Observation().ExitCode, 128+9)
}

// crashingRig returns a VM that has crashed twice, and whose third attempt is about to be reported as ready.
func crashingRig(t *testing.T) *rig {
	r := runningRig(t)
	for n := range uint32(2) {
		r.wantOrders()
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
	r.wantNoOrdersFor(stableRun + second)
	r.report.Ready = true
	r.wantNoOrdersFor(stableRun - 1)
	r.Observe(r.now, r.report)
	r.wantFailures(1)
	r.wantOrdersAfter(1)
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
		r.wantNoOrdersFor(second)
		r.report.Ready = c.ready
		r.wantOrders()
		r.now += c.ran
		r.endGuest(crash)
		r.wantBackoff(c.failures, Start)
	}
}

func TestUserRequestEndsBackoff(t *testing.T) {
	runCases(t, changes{
		"restart": func(r *rig) { r.restartVM(); r.wantOrders(Start) },
		"update":  func(r *rig) { r.updateSpec(); r.wantOrders(Build) },
		"stop":    func(r *rig) { r.stopVM(); r.wantOrders(); r.Want.Run = true; r.wantOrders(Start) },
	}, func(t *testing.T, request func(*rig)) {
		r := crashingRig(t)
		r.endGuest(crash)
		r.wantOrders()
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
	r.wantNoOrdersFor(second)
	r.Observe(r.now, r.report)
	r.wantOrdersAfter(bootTimeout-second+catchUpTime, Kill)
	r.report.Ready = true // too late
	r.wantOrdersAfter(killRetry, Kill)
	r.endGuest(&Exit{137, "Killed", "by a signal"})
	return r
}

// Seed 4005174: the guest became ready while the daemon was paused.
func TestPausedDaemonAwaitsReportOfBoot(t *testing.T) {
	r := adoptedRig(t)
	r.report.Ready = false
	r.wantOrders()

	r.now += 2 * bootTimeout
	r.wantNoOrdersFor(second)
	r.report.Ready = true
	r.wantNoMoreOrders()
}

func TestBootTimeoutIsFailure(t *testing.T) {
	r := hungRig(t)
	r.wantOrders()
	r.wantStatus(failed, "BootTimedOut", "did not become ready")
	wantEqual(t, r.Observation().ExitCode, 137)
	r.wantBackoff(2, Start)
	r.bootGuest()
	r.wantNoMoreOrders()
}

func TestPolicyNeverAppliesAfterBootTimeout(t *testing.T) {
	r := hungRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.wantNoMoreOrders()
	r.wantStatus(failed, "BootTimedOut", "did not become ready")
}

func TestPolicyNeverAppliesToFailedStartAfterStop(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.restartVM()
	r.wantOrders(Stop)
	r.wantOrdersAfter(grace, Kill)
	r.endGuest(nil)
	r.wantOrders(Start)
	r.finishOrder(Start, "no memory")
	r.wantNoMoreOrders()
	r.wantStatus(failed, "StartFailed", "no memory")
	r.stopVM()
	r.wantOrders()
	wantEqual(t, strings.Contains(r.Observation().Message, "was killed"), false)
}

func TestStopKillsOnlyAfterGrace(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	for _, ignored := range []bool{false, true, false} {
		r.stopVM()
		r.wantOrders(Stop)
		r.wantStatus(stopping, "Stopping", "asked to power off")
		if ignored {
			r.wantOrdersAfter(grace, Kill)
			r.wantStatus(stopping, "Stopping", "was killed")
			r.wantOrdersAfter(killRetry, Kill)
		}
		r.endGuest(crash)
		r.wantNoMoreOrders()
		r.wantStatus(stopped, "Stopped", "by its user")
		wantEqual(t, strings.Contains(r.Observation().Message, "was killed"), ignored)
		wantEqual(t, r.Observation().LastFailure, nil)
		r.Want.Run = true
		r.wantOrders(Start)
		r.bootGuest()
	}
}

func TestStopWithoutGraceStillPressesPowerButton(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.StopGrace = nil
	r.stopVM()
	r.wantOrders(Stop)
	r.wantOrdersAfter(1, Kill)
}

func TestStopWaitsForPendingStart(t *testing.T) {
	r := builtRig(t)
	r.report = reportOf(r.last[Start])
	r.stopVM()
	r.wantNoMoreOrders()
	r.finishOrder(Start, "")
	r.wantOrders(Stop)
}

func TestRestartStopsOldInstanceAfterBuild(t *testing.T) {
	runCases(t, changes{
		"restart":    (*rig).restartVM,
		"when built": func(r *rig) { r.Want.RestartWhenBuilt = true; r.wantOrders(); r.updateSpec() },
	}, func(t *testing.T, request func(*rig)) {
		r := adoptedRig(t)
		request(r)
		r.wantOrders(Build)
		r.wantNoMoreOrders()
		r.finishOrder(Build, "")
		r.wantOrders(Stop)
		r.updateSpec() // a stop that has begun is completed
		r.wantOrdersAfter(grace, Kill)
		r.endGuest(nil)
		r.wantOrders(Build)
		r.finishOrder(Build, "")
		r.wantOrders(Start)
		r.bootGuest()
		r.wantNoMoreOrders()
	})
}

func TestOrderedExitResetsFailures(t *testing.T) {
	r := crashingRig(t)
	r.Want.RestartWhenBuilt = true
	r.updateSpec()
	r.wantOrders(Build)
	r.finishOrder(Build, "")
	r.wantOrders(Stop)
	r.endGuest(crash)
	r.wantOrders(Start)
	r.wantFailures(0)
}

func TestNewSpecIsBuiltWhileVMRuns(t *testing.T) {
	r := runningRig(t)
	for range 2 { // each spec has its own backoff
		r.updateSpec()
		r.wantOrders(Build)
		wantEqual(t, r.Observation().BuildMessage, "")
		for n := range uint32(2) {
			r.finishOrder(Build, "syntax error")
			r.wantBackoff(n+1, Build)
		}
		r.finishOrder(Build, "syntax error")
		r.wantStatus(running, "Running", "")
		r.wantFailures(0)
		wantEqual(t, r.Observation().BuildMessage, "syntax error")
	}
	r.wantBackoff(3, Build)
	r.finishOrder(Build, "")
	wantEqual(t, r.Observation().BuildMessage, "")
	r.wantNoMoreOrders()
}

func TestRunningSpecIsRebuiltOnlyForUnknownRunner(t *testing.T) {
	for _, spec := range []*blixardv1.VMSpec{
		{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}}, {Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{}}},
	} {
		r := adoptedRig(t)
		r.Want.Spec = spec
		r.wantOrders(Build)
		r.finishOrder(Build, "no network")
		r.Want.Runner = &logv1.Runner{}
		r.wantNoMoreOrders()
		wantEqual(t, r.Observation().BuildMessage, "")
	}
}

func TestFailedFirstBuildFailsVM(t *testing.T) {
	r := newRig(t)
	r.wantOrders(Build)
	for n := range uint32(3) {
		r.finishOrder(Build, "syntax error")
		r.wantOrders()
		r.wantStatus(failed, "BuildFailed", "syntax error")
		r.wantBackoff(n+1, Build)
	}
	r.finishOrder(Build, "syntax error")
	r.updateSpec()
	r.wantOrders(Build)
	r.wantFailures(0)
}

func TestBuildThatReplacesCancelledOneCounts(t *testing.T) {
	r := newRig(t)
	r.wantOrders(Build)
	r.stopVM()
	r.wantOrders(Kill)
	r.restartVM()
	r.updateSpec()
	r.wantOrders(Build)
	r.finishOrder(Build, "")
	r.wantOrders(Start)
}

// The next daemon begins with attempt 1, so it may start the instance that this order would have declared dead.
func TestCancelledBuildNamesNoAttemptOfEarlierIncarnation(t *testing.T) {
	r := newRig(t)
	r.attempt = 1
	r.incarnation = r.Want.Incarnation.Index - 1
	r.wantOrders(Build)
	r.stopVM()
	wantEqual(t, r.wantOrders(Kill).Instance, instanceOf(0))
}

func TestNewerSpecReplacesPendingBuild(t *testing.T) {
	r := newRig(t)
	old := r.wantOrders(Build)
	r.updateSpec()
	r.wantOrders(Build)
	r.Finish(r.now, Done{Action: old.ID})
	r.wantNoMoreOrders()
	r.updateSpec()
	r.finishOrder(Build, "")
	r.wantOrders(Build)
}

func TestUnneededBuildIsCancelledOnce(t *testing.T) {
	runCases(t, changes{"stop": (*rig).stopVM, "delete": (*rig).deleteVM, "unassign": (*rig).unassignVM}, func(t *testing.T, change func(*rig)) {
		for _, files := range []Report{{}, {Instance: instanceOf(0), Liveness: Down}} {
			r := newRig(t)
			r.wantOrders(Build)
			r.report = files
			change(r)
			r.wantOrders(Kill)
			r.wantNoMoreOrders()
			wantEqual(t, r.Idle(), false)
			r.finishOrder(Build, "")
			r.wantStatus(pending, "Cancelled", "was cancelled")
			r.Want = newRig(t).Want
			r.wantOrders(Build)
			r.finishOrder(Build, "")
			r.wantOrders(Start)
		}
	})
}

func TestStopKeepsBuildOfVMThatRan(t *testing.T) {
	r := runningRig(t)
	r.updateSpec()
	r.wantOrders(Build)
	r.stopVM()
	r.endGuest(powerOff)
	r.wantNoMoreOrders()
}

func TestVMThatIsAssignedStoppedIsNotBuilt(t *testing.T) {
	for _, files := range []Report{{}, {Instance: instanceOf(0), Liveness: Down}} {
		r := newRig(t)
		r.report = files
		r.stopVM()
		r.wantNoMoreOrders()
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
	wantEqual(t, r.wantOrders(Build, Start).Assignment, want)
	r.bootGuest()
	r.endGuest(crash)
	r.wantBackoff(1, Start)
	r.bootGuest()
	r.wantNoMoreOrders()
	r.finishOrder(Build, "")
	r.wantOrders(Stop)
	r.endGuest(powerOff)
	wantEqual(t, r.wantOrders(Start).Assignment, r.Want)
}

// The volume of an image would take the file out of the directory, where the fallback's runner looks for it.
func TestFallbackOpensOnlyTheDisksOfItsSpec(t *testing.T) {
	r := runningRig(t)
	r.endGuest(crash)
	r.updateWithFallback()
	r.Want.Fallback.Spec = &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{}}}
	for _, disk := range []string{"var.img", "directory"} {
		r.Want.Volumes = append(r.Want.Volumes, &logv1.VolumeConfig{Disk: disk, Volume: &logv1.VolumeOrder{Owner: "1-1"}})
	}
	r.restartVM()

	opened := r.wantOrders(Build, Start).Assignment.Volumes
	wantEqual(t, len(opened), 1)
	wantEqual(t, opened[0].Disk, "directory")
}

// The Start of a fallback spec may have to build it, which can take an hour.
func TestStartOfFallbackIsCancelled(t *testing.T) {
	runCases(t, map[string]func(*rig){"stop": (*rig).stopVM, "delete": (*rig).deleteVM, "unassign": (*rig).unassignVM, "replace": (*rig).replaceVM}, func(t *testing.T, end func(*rig)) {
		r := newRig(t)
		r.report = Report{Instance: instanceOf(0), Liveness: Down}
		r.updateWithFallback()
		r.wantOrders(Build, Start)
		r.wantNoMoreOrders()
		end(r)
		r.wantOrders(Kill)
		r.wantOrdersAfter(killRetry, Kill)
		r.finishOrder(Build, "cancelled")
		r.finishOrder(Start, "cancelled")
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
		r.wantOrders(Build, Start)
		wantEqual(t, r.Observation().BuildMessage, "")
		r.bootGuest()
		r.endGuest(crash)
		r.wantNoMoreOrders()
		r.finishOrder(Build, "syntax error")
		r.wantBackoff(1, Build)
		r.finishOrder(Build, "syntax error")
		r.wantStatus(failed, crash.Reason, crash.Message)
	}
}

func TestFallbackIsNotOlderThanLastStart(t *testing.T) {
	r := builtRig(t)
	r.finishOrder(Start, "no memory")
	r.updateWithFallback()
	r.Want.Fallback.SpecGeneration--
	r.restartVM()
	r.wantOrders(Build)
	r.wantNoMoreOrders()
	r.Want.Fallback.SpecGeneration++
	r.wantOrders(Start)
	r.finishOrder(Start, "no memory")
	r.Want.Fallback.SpecGeneration--
	r.restartVM()
	r.replaceVM() // nothing of this incarnation was started
	w := r.wantOrders(Build, Start).Assignment
	wantEqual(t, []uint32{w.SpecGeneration, w.RunGeneration}, []uint32{19, 12})
}

func TestFallbackAsFirstStartFulfilsRequest(t *testing.T) {
	r := newRig(t)
	r.report = Report{Instance: instanceOf(0), Liveness: Down}
	r.updateWithFallback()
	r.wantOrders(Build, Start)
	r.bootGuest()
	r.finishOrder(Build, "")
	r.wantNoMoreOrders()
}

func TestPauseAndResumeAreRepeatedUntilReported(t *testing.T) {
	r := runningRig(t)
	r.Want.Paused = true
	r.wantOrders(Pause)
	r.finishOrder(Pause, "no monitor")
	r.wantOrdersAfter(pauseRetry, Pause)
	r.wantStatus(running, "PauseFailed", "no monitor")
	r.finishOrder(Pause, "")
	r.wantOrders()
	r.wantStatus(running, "Running", "")
	r.report.Paused = true
	r.Want.Paused = false
	r.wantOrders(Resume)
	r.wantStatus(paused, "Resuming", "")
	r.finishOrder(Resume, "no socket")
	r.wantOrdersAfter(pauseRetry, Resume)
	r.wantStatus(paused, "ResumeFailed", "no socket")
	r.finishOrder(Resume, "no socket")
	r.Want.Paused = true
	r.wantOrders()
	r.wantStatus(paused, "Paused", "")
	r.Want.Paused = false
	r.wantOrders(Resume)
	r.wantStatus(paused, "Resuming", "")
}

func TestPausedVMIsPausedAgainAfterEachStart(t *testing.T) {
	r := runningRig(t)
	r.Want.Paused = true
	for n, boots := range []bool{false, true} {
		r.wantOrders(Pause)
		r.wantStatus(running, "Running", "")
		r.finishOrder(Pause, "no monitor")
		r.endGuest(crash)
		r.wantBackoff(uint32(n+1), Start)
		r.bootGuest()
		r.report.Ready = !boots
	}
	r.wantOrders()
}

func TestResumeErrorEndsWhenGuestRuns(t *testing.T) {
	r := runningRig(t)
	r.report.Paused = true
	r.wantOrders(Resume)
	r.finishOrder(Resume, "timeout")
	r.report.Paused = false
	r.wantOrders()
	r.wantStatus(running, "Running", "")
}

func TestFullDiskIsNotPauseByUser(t *testing.T) {
	r := runningRig(t)
	r.report.Paused = true
	r.report.DiskFull = true
	r.wantNoMoreOrders()
	r.wantStatus(paused, vocab.DiskFull, "is full")
	r.Want.Paused = true
	r.wantOrders(Pause)
}

func TestRebindReportsLooserLeaseUntilConfirmed(t *testing.T) {
	shorter := leaseBound{shortLease.class, 4000}
	for _, c := range []struct{ from, to, meanwhile leaseBound }{
		{shortLease, longLease, longLease},
		{longLease, shortLease, longLease},
		{shortLease, shorter, shortLease},
		{shorter, shortLease, shortLease},
		{shortLease, noLease, leaseBound{noLease.class, shortLease.ms}},
		{noLease, shortLease, leaseBound{noLease.class, shortLease.ms}},
	} {
		r := adoptedRig(t)
		r.leases[shorter.ms] = never
		r.report.Lease = c.from.class
		r.report.LeaseMs = c.from.ms
		r.assignLease(c.to)
		r.wantOrders(Rebind)
		r.wantLease(c.meanwhile)
		r.finishOrder(Rebind, "")
		r.wantLease(c.meanwhile)
		r.wantOrdersAfter(second, Rebind)
		r.finishOrder(Rebind, "")
		r.report.Lease = c.to.class
		r.report.LeaseMs = c.to.ms
		r.wantNoMoreOrders()
		r.wantLease(c.to)
	}
}

// A Rebind may take effect although it has failed, or although no report shows it yet.
func TestWithdrawnRebindIsUndone(t *testing.T) {
	for _, err := range []string{"", "timeout"} {
		for _, looser := range []leaseBound{longLease, {shortLease.class, longLease.ms}, {noLease.class, shortLease.ms}} {
			r := runningRig(t)
			r.assignLease(looser)
			r.wantOrders(Rebind)
			r.finishOrder(Rebind, err)
			r.Observe(r.now, r.report)
			r.assignLease(shortLease)
			r.wantOrdersAfter(second, Rebind)
			r.finishOrder(Rebind, "timeout")
			r.wantLease(looser)
			r.wantOrdersAfter(second, Rebind)
			r.finishOrder(Rebind, "")
			r.wantLease(shortLease)
			r.wantNoMoreOrders()
		}
	}
}

func TestPendingRebindOfEarlierDaemonIsReportedAndUndone(t *testing.T) {
	r := adoptedRig(t)
	r.report.PendingLeaseMs = longLease.ms
	r.wantOrders(Rebind)
	r.wantLease(leaseBound{shortLease.class, longLease.ms})
	r.finishOrder(Rebind, "")
	r.report.PendingLeaseMs = 0
	r.wantNoMoreOrders()
	r.wantLease(shortLease)
}

func TestNewEpochRebindsOnceHostHasLease(t *testing.T) {
	r := runningRig(t)
	r.host.Epoch++
	clear(r.leases)
	r.wantNoMoreOrders()
	wantEqual(t, r.Starved(), true)
	r.leases[shortLease.ms] = never
	r.wantOrders(Rebind)
	r.finishOrder(Rebind, "timeout")
	r.report.Epoch++
	r.wantOrdersAfter(second, Rebind)
	r.finishOrder(Rebind, "timeout")
	r.endGuest(&Exit{Reason: "Lapsed"})
	r.wantOrders(Start)
	r.bootGuest()
	r.wantNoMoreOrders()
}

func TestVMWithoutLeaseIgnoresEpoch(t *testing.T) {
	r := adoptedRig(t)
	r.assignLease(noLease)
	r.report.Lease = noLease.class
	r.report.LeaseMs = 0
	r.report.Epoch = 0
	r.wantNoMoreOrders()
}

func TestDeletedVMIsStoppedAndRemoved(t *testing.T) {
	r := runningRig(t)
	r.deleteVM()
	r.wantOrders(Stop)
	r.wantStatus(deleting, "Deleting", "asked to power off")
	r.endGuest(powerOff)
	r.wantOrders(Remove)
	r.wantStatus(stopped, "Stopped", "was stopped")
	for _, files := range []Report{r.report, {}} {
		r.report = files
		r.finishOrder(Remove, "device busy")
		r.wantStatus(deleting, "RemoveFailed", "device busy")
		wantEqual(t, r.Removed(), false)
		r.wantOrdersAfter(second, Remove)
	}
	r.finishOrder(Remove, "")
	r.wantNoMoreOrders()
	r.wantStatus(deleting, "Removed", "nothing")
	wantEqual(t, []bool{r.Observation().Removed, r.Idle()}, []bool{true, false})
	r.unassignVM()
	r.wantNoMoreOrders()
	wantEqual(t, []bool{r.Observation().Removed, r.Idle()}, []bool{false, true})
}

func TestRemovalDoesNotWaitForBackoff(t *testing.T) {
	r := runningRig(t)
	r.endGuest(crash)
	r.wantOrders()
	r.deleteVM()
	r.wantOrders(Remove)
	r.finishOrder(Remove, "")
	wantEqual(t, r.Removed(), false)
	r.report = Report{}
	r.wantOrders()
	wantEqual(t, r.Removed(), true)
}

func TestFilesAfterRemovalAreRemovedAgain(t *testing.T) {
	runCases(t, changes{
		"Build":   func(r *rig) { r.updateSpec(); r.wantOrders(Build); r.finishOrder(Build, "failed") },
		"Start":   func(r *rig) { r.wantOrders(Start); r.finishOrder(Start, "failed") },
		"Receive": func(r *rig) { r.assignTarget(); r.wantOrders(Receive); r.finishOrder(Receive, "failed") },
		"report":  func(r *rig) { r.Observe(r.now, Report{Instance: instanceOf(0), Liveness: Down}) },
	}, func(t *testing.T, leaveFiles func(*rig)) {
		r := newRig(t)
		r.wantOrders(Build)
		r.finishOrder(Build, "")
		r.deleteVM()
		r.wantOrders(Remove)
		r.finishOrder(Remove, "")
		r.Want.Remove = false
		leaveFiles(r)
		r.deleteVM()
		r.wantOrders(Remove)
	})
}

func TestRemoveUnlessRunKeepsVMThatMayHaveRun(t *testing.T) {
	for _, c := range []struct {
		report Report
		orders []Verb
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
		r.wantOrders(c.orders...)
		wantEqual(t, r.Observation().NeverRun, c.orders != nil)
	}
}

func TestEndKillsVMAndKeepsFiles(t *testing.T) {
	r := runningRig(t)
	r.updateSpec()
	r.wantOrders(Build)
	r.plan = r.End
	r.wantOrders(Kill)
	r.endGuest(nil)
	r.wantOrders(Kill) // for the Build
	r.wantStatus(stopped, "Stopped", "was stopped")
	r.finishOrder(Build, "cancelled")
	r.wantNoMoreOrders()
}

// A runner may report a VM as alive and not ready while its processes exit.
func TestExitAfterLongRunIsNotABootTimeout(t *testing.T) {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartOnFailure
	r.wantNoOrdersFor(2 * bootTimeout)
	r.report.Ready = false
	r.wantOrders()
	r.endGuest(powerOff)
	r.wantNoMoreOrders()
	r.wantStatus(stopped, powerOff.Reason, powerOff.Message)
}

// A Rebind of an earlier daemon may still take effect, until a newer one is confirmed.
func TestPendingLeaseIsResolvedByRebind(t *testing.T) {
	r := runningRig(t)
	wantEqual(t, r.MayUseOtherLease(), false)
	r.report.PendingLeaseMs = r.Want.LeaseMs
	r.wantOrders(Rebind)
	r.finishOrder(Rebind, "")
	wantEqual(t, r.MayUseOtherLease(), true)
	r.report.PendingLeaseMs = 0
	r.wantNoMoreOrders()
	wantEqual(t, r.MayUseOtherLease(), false)
}
