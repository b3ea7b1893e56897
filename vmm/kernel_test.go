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

func TestNewKernelThatHangsIsKilled(t *testing.T) {
	r := newKernelRig(t)
	r.wantActionsAfter(bootTimeout+catchUpTime, Kill)
	r.endGuest(&Exit{137, "Killed", "by a signal"})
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

func TestOnlyFailuresOfTheGuestBlameItsKernel(t *testing.T) {
	for name, test := range map[string]struct {
		reason      vocab.VMReason
		awaitsAgent bool
		want        string
	}{
		"a panic during the boot":   {vocab.Panicked, true, "new"},
		"a reset during the boot":   {vocab.Rebooted, true, "new"},
		"a panic after the boot":    {vocab.Panicked, false, ""},
		"a share that is lost":      {vocab.ShareLost, true, ""},
		"a power cut during a boot": {vocab.HostRestarted, true, ""},
	} {
		t.Run(name, func(t *testing.T) {
			r := newKernelRig(t)
			r.report.AwaitsAgent = test.awaitsAgent
			r.endGuest(&Exit{Code: 1, Reason: test.reason})
			r.Observe(r.now, r.report)
			r.recordExit(r.now)
			wantEqual(t, r.Observation().LastFailure.GetUnbootedKernel(), test.want)
			wantEqual(t, r.Observation().KernelBooted, !test.awaitsAgent)
		})
	}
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

// Seed 6066032.
func TestKernelThatIsTriedAgainHasNoOldError(t *testing.T) {
	r := runningRig(t)
	old := r.Want.Kernel
	r.Want.Kernel = "new"
	r.restartVM()
	r.wantActions(Build)
	r.finishAction(Build, "no node has the file")

	r.Want.Kernel = old
	r.Want.Run = false
	r.wantActions(Stop)

	r.Want.Kernel = "new"
	wantEqual(t, r.Observation().BuildMessage, "")
}
