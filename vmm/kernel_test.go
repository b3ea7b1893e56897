package vmm

import (
	"testing"

	"github.com/blixard/blixard/proto/vocab"
)

// newKernelRig returns a VM whose hypervisor runs a new kernel. The agent has not responded yet.
func newKernelRig(t *testing.T) *rig {
	r := newRig(t)
	r.Want.Kernel = "new"
	r.Want.HasFallbackKernel = true
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Start)
	r.bootGuest()
	r.report.AwaitsAgent = true
	r.wantActions()
	return r
}

func TestGuestRunsUntilItsNewKernelIsFetched(t *testing.T) {
	r := runningRig(t)
	r.Want.Kernel = "new"
	r.restartVM()
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Stop)
}

// The cluster would blame the new kernel for a build message.
func TestKillOfGuestDoesNotFailTheFetchOfItsNewKernel(t *testing.T) {
	r := runningRig(t)
	r.Want.Kernel = "new"
	r.restartVM()
	r.wantActions(Build)

	r.stopVM()
	r.wantActions(Stop)
	r.finishAction(Stop, "")
	r.wantActionsAfter(r.stopDeadline-r.now, Kill)
	r.finishAction(Build, "cancelled")
	wantEqual(t, r.Observation().BuildMessage, "")
}

func TestCancelledBuildKeepsTheStatusOfTheEndedGuest(t *testing.T) {
	r := runningRig(t)
	r.updateSpec()
	r.wantActions(Build)

	r.stopVM()
	r.wantActions(Stop)
	r.finishAction(Stop, "")
	r.wantActionsAfter(r.stopDeadline-r.now, Kill)
	r.endGuest(&Exit{Code: 137, Reason: "Killed", Message: "by a signal"})
	r.wantActions()
	r.finishAction(Build, "cancelled")
	wantEqual(t, r.Observation().Reason, string(vocab.Stopped))
}

func TestNewKernelThatHangsIsKilled(t *testing.T) {
	r := newKernelRig(t)
	r.wantActionsAfter(bootTimeout+catchUpTime, Kill)
	r.endGuest(&Exit{Code: 137, Reason: "Killed", Message: "by a signal"})
	r.wantActions()
	wantEqual(t, r.Observation().LastFailure.UnbootedKernel, "new")
}

func TestWithdrawnKernelThatHangsIsKilled(t *testing.T) {
	r := newKernelRig(t)
	r.Want.Kernel = "old"
	r.Want.HasFallbackKernel = false
	r.wantActionsAfter(bootTimeout+catchUpTime, Kill)
}

func TestSlowAgentIsAwaitedWithoutAFallback(t *testing.T) {
	r := newKernelRig(t)
	r.Want.HasFallbackKernel = false
	r.wantNoMoreActions()
}

// kernelExit is an exit of a guest with the kernel "new".
type kernelExit struct {
	reason    vocab.VMReason
	hasBooted bool // the agent has responded
}

func exitedKernelRig(t *testing.T, exit kernelExit) *rig {
	r := newKernelRig(t)
	r.report.AwaitsAgent = !exit.hasBooted
	r.endGuest(&Exit{Code: 1, Reason: exit.reason})
	r.planWithoutStart()
	return r
}

func TestFailureOfGuestDuringBootBlamesItsKernel(t *testing.T) {
	runCases(t, map[string]kernelExit{
		"a panic": {reason: vocab.Panicked},
		"a reset": {reason: vocab.Rebooted},
	}, func(t *testing.T, exit kernelExit) {
		r := exitedKernelRig(t, exit)
		wantValue(t, "the blamed kernel", r.Observation().LastFailure.GetUnbootedKernel(), r.Want.Kernel)
	})
}

func TestFailureAfterBootOrOutsideGuestBlamesNoKernel(t *testing.T) {
	runCases(t, map[string]kernelExit{
		"a panic after the boot":       {reason: vocab.Panicked, hasBooted: true},
		"a lost share during the boot": {reason: vocab.ShareLost},
		"a power cut during the boot":  {reason: vocab.HostRestarted},
	}, func(t *testing.T, exit kernelExit) {
		r := exitedKernelRig(t, exit)
		wantValue(t, "the blamed kernel", r.Observation().LastFailure.GetUnbootedKernel(), "")
	})
}

func TestKernelCountsAsBootedOnlyIfAgentRespondedBeforeExit(t *testing.T) {
	runCases(t, map[string]kernelExit{
		"booted before a panic":          {reason: vocab.Panicked, hasBooted: true},
		"not booted before a panic":      {reason: vocab.Panicked},
		"not booted before a reset":      {reason: vocab.Rebooted},
		"not booted before a lost share": {reason: vocab.ShareLost},
		"not booted before a power cut":  {reason: vocab.HostRestarted},
	}, func(t *testing.T, exit kernelExit) {
		r := exitedKernelRig(t, exit)
		wantValue(t, "KernelBooted", r.Observation().KernelBooted, exit.hasBooted)
	})
}

func TestFailedStartBlamesItsKernel(t *testing.T) {
	t.Run("with a record of the attempt", func(t *testing.T) {
		r := newKernelRig(t)
		r.endGuest(&Exit{Code: 1, Reason: vocab.StartFailed})
		r.wantActions()
		wantEqual(t, r.Observation().LastFailure.GetUnbootedKernel(), "new")
	})

	t.Run("without a record", func(t *testing.T) {
		r := newRig(t)
		r.Want.Kernel = "new"
		r.wantActions(Build)
		r.finishAction(Build, "")
		r.wantActions(Start)
		r.finishAction(Start, "not a kernel")
		wantEqual(t, r.Observation().LastFailure.GetUnbootedKernel(), "new")
	})
}

func TestFallbackKernelIsBuiltAgainAndHasABackoff(t *testing.T) {
	r := runningRig(t)
	old := r.Want.Kernel
	r.Want.Kernel = "new"
	r.restartVM()
	r.wantActions(Build)
	r.finishAction(Build, "no node has the file")
	wantEqual(t, r.Observation().BuildMessage, "no node has the file")

	r.Want.Kernel = old
	wantEqual(t, r.Observation().BuildMessage, "")
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Stop)
	r.endGuest(powerOff)
	r.wantActions(Start)
	r.finishAction(Start, "no space left on device")
	r.wantActions()
}

func TestKernelThatIsTriedAgainHasNoOldError(t *testing.T) {
	// The host may get the next try without the withdrawal in between.
	runCases(t, map[string]func(*rig){
		"after its withdrawal": func(r *rig) {
			r.Want.Kernel = ""
			r.Want.HasFallbackKernel = false
			r.wantActions(Build)
		},
		"at once": func(*rig) {},
	}, func(t *testing.T, withdraw func(*rig)) {
		r := runningRig(t)
		r.tryNewKernel()
		r.wantActions(Build)
		r.finishAction(Build, "no node has the file")
		r.wantActions()
		withdraw(r)

		r.tryNewKernel()
		r.wantActions(Build)
		wantEqual(t, r.Observation().BuildMessage, "")
	})
}

func TestKernelThatIsTriedAgainDuringARetryHasNoOldError(t *testing.T) {
	r := runningRig(t)
	r.tryNewKernel()
	r.wantActions(Build)
	r.finishAction(Build, "no node has the file")
	r.wantBackoff(1, Build)

	r.tryNewKernel()
	r.wantActions()
	wantEqual(t, r.Observation().BuildMessage, "")
}

func TestKernelThatIsTriedAgainIsFetchedForAVMThatIsDown(t *testing.T) {
	r := newRig(t)
	r.tryNewKernel()
	r.wantActions(Build)
	r.finishAction(Build, "no node has the file")
	r.wantActions()

	r.Want.Revision++ // an update that restarts keeps the run generation
	r.wantActions(Build)
	wantEqual(t, r.Observation().Reason, string(vocab.Building))
}

// tryNewKernel assigns a user's restart with the kernel "new".
func (r *rig) tryNewKernel() {
	r.Want.Revision++
	r.Want.Kernel = "new"
	r.Want.HasFallbackKernel = true
	r.restartVM()
}
