package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// switchRig returns a booted guest whose next spec is built and recorded, at the moment when the switch is requested.
func switchRig(t *testing.T) *rig {
	t.Helper()
	r := runningRig(t)
	r.report.Boot = &logv1.BootReport{State: logv1.BootState_BOOT_STATE_BOOTED}
	r.updateSpec()
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions()

	r.Want.Runner = &logv1.Runner{StorePath: "/nix/store/next"}
	r.Want.RestartWhenBuilt = true
	r.Want.SwitchFrom = r.report.SpecGeneration
	return r
}

// switchingRig returns a guest whose switch the executor has recorded.
func switchingRig(t *testing.T) *rig {
	t.Helper()
	r := switchRig(t)
	r.wantActions(Switch)
	r.report.SpecGeneration = r.Want.SpecGeneration
	r.report.Switching = true
	r.report.Boot = &logv1.BootReport{State: logv1.BootState_BOOT_STATE_BOOTING}
	r.finishAction(Switch, "")
	r.wantActions()
	return r
}

func TestSwitchWaitsUntilTheClusterHasRecordedTheRunner(t *testing.T) {
	r := switchRig(t)
	runner := r.Want.Runner
	r.Want.Runner = nil
	r.wantActions()

	r.Want.Runner = runner
	r.wantActions(Switch)
}

func TestGuestThatCannotSwitchRestarts(t *testing.T) {
	runCases(t, map[string]func(*rig){
		"the guest runs another spec than the cluster has compared": func(r *rig) { r.Want.SwitchFrom-- },
		"the guest is in emergency mode":                            func(r *rig) { r.report.Boot = &logv1.BootReport{State: logv1.BootState_BOOT_STATE_FAILED} },
		"a user has requested a restart":                            (*rig).restartVM,
	}, func(t *testing.T, prevent func(*rig)) {
		r := switchRig(t)
		prevent(r)
		r.wantActions(Stop)
	})
}

func TestSlowSwitchIsNotInterrupted(t *testing.T) {
	r := switchingRig(t)
	r.wantStatus(running, vocab.Switching, "activating")

	r.now += 3600 * second
	r.wantActions()
}

func TestFailedSwitchEndsInARestartWithTheNewSpec(t *testing.T) {
	r := switchingRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.report.SwitchError = "the guest runs /nix/store/old"
	r.wantActions(Stop)

	r.endGuest(powerOff)
	wantEqual(t, r.wantActions(Start).Assignment.SpecGeneration, r.Want.SpecGeneration)
	wantEqual(t, vocab.ReasonOf(r.Observation().LastFailure), vocab.SwitchFailed)
}

func TestStopDuringASwitchIsNoFailure(t *testing.T) {
	r := switchingRig(t)
	r.restartVM()
	r.wantActions(Stop)

	r.report.SwitchError = "the guest runs /nix/store/old"
	r.finishAction(Stop, "")
	r.wantActions()
	wantEqual(t, r.Observation().LastFailure.GetReason(), "")
}

func TestNextDaemonCompletesTheRestartAfterAFailedSwitch(t *testing.T) {
	r := adoptedRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.endGuest(powerOff)
	r.report.SwitchError = "the guest runs /nix/store/old"
	r.wantActions()
	r.wantBackoff(1, Build)
}

func TestUpdateDuringASwitchRestarts(t *testing.T) {
	r := switchingRig(t)
	r.Want.SwitchFrom = r.Want.SpecGeneration
	r.updateSpec()
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Stop)
}

func TestSnapshotOfTheSpecBeforeASwitchFails(t *testing.T) {
	r := switchingRig(t)
	r.Want.Snapshots = []*logv1.SnapshotRequest{{Uid: "3-60", SpecGeneration: r.Want.SwitchFrom}}
	r.wantActions()
	wantEqual(t, r.Observation().Snapshots[0].Message, "the VM got another spec or kernel before the snapshot was taken")
}

func TestActivatedRunnersStayRootedUntilTheNextBoot(t *testing.T) {
	runners := Runners{}.WithBooted("one", 1).WithBuilt("two", 2).WithActivated("two").WithBuilt("three", 3).WithActivated("three")
	wantEqual(t, runners.Paths(), []string{"one", "three", "two"})
	wantEqual(t, runners.WithBooted("three", 3).Paths(), []string{"three"})
}
