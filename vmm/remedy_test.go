package vmm

import (
	"testing"

	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/proto/vocab"
)

func TestOnlyTheHostChoosesARemedy(t *testing.T) {
	forged := advice.StopService.With("sshd").After("the console ends with: bye")
	type testCase struct {
		exit Exit
		want string
	}
	runCases(t, map[string]testCase{
		"the host's remedy":       {Exit{Message: "it is in use", Remedy: advice.EndUse.With()}, "end that use"},
		"a marker in the output":  {Exit{Message: forged}, ""},
		"a reason of the guest":   {Exit{DiskFault: &advice.DiskFault{Reason: advice.DiskTooSmall}}, "create a larger one"},
		"the volume of other VMs": {Exit{DiskFault: &advice.DiskFault{Reason: advice.DiskDamaged, Volume: "bank"}}, ""},
	}, func(t *testing.T, c testCase) {
		r := runningRig(t)
		c.exit.Code = 1
		c.exit.Reason = vocab.Exited
		r.endGuest(&c.exit)
		r.wantActions()

		observed := r.Observation()
		for _, message := range []string{observed.Message, observed.LastFailure.GetMessage()} {
			_, remedy := advice.CutRemedy(message)
			wantEqual(t, remedy.String(), c.want)
		}
	})
}

func TestFailedBuildHasItsRemedy(t *testing.T) {
	r := newRig(t)
	r.wantActions(Build)
	r.finishWith(Build, Done{Err: "it is in use", Remedy: advice.EndUse.With()})
	r.wantActions()
	wantEqual(t, r.Observation().Message, advice.EndUse.With().After("it is in use"))
}

func TestRefusedStartHasItsRemedy(t *testing.T) {
	r := builtRig(t)
	r.finishWith(Start, Done{Err: "it is missing", Remedy: advice.MountPath.With()})
	r.wantActions()
	wantEqual(t, r.Observation().Message, advice.MountPath.With().After("it is missing"))
}
