package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// oversizedRig returns a guest with more memory than its spec.
func oversizedRig(t *testing.T) *rig {
	r := runningRig(t)
	r.report.BootMiB = 1024
	r.report.MemoryMiB = 768
	return r
}

func TestBalloonFollowsSpecUpToBootSize(t *testing.T) {
	r := oversizedRig(t)
	r.wantActions(Balloon)
	r.finishAction(Balloon, "the guest is busy")
	r.wantActionsAfter(balloonRetry, Balloon)
	r.finishAction(Balloon, "the guest is busy")
	r.Want.Spec.MemoryBytes = 2048 << 20
	r.wantActions(Balloon)
	r.finishAction(Balloon, "the guest is slow")
	wantEqual(t, r.Observation().MemoryMessage, "the guest is slow")
	r.report.MemoryMiB = 1024
	r.wantNoMoreActions()
	wantEqual(t, r.Observation().MemoryMessage, "")
}

func TestBalloonOfNewAttemptDoesNotWait(t *testing.T) {
	r := oversizedRig(t)
	r.wantActions(Balloon)
	r.finishAction(Balloon, "the guest is busy")
	r.endGuest(crash)
	r.wantBackoff(1, Start)
	r.bootGuest()
	r.report.BootMiB = 1024
	r.wantActions(Balloon)
}

func TestBalloonNeedsSettledGuest(t *testing.T) {
	runCases(t, changes{
		"no size": func(r *rig) { r.Want.Spec.MemoryBytes = 0 },
		"booting": func(r *rig) { r.report.Ready = false },
		"paused": func(r *rig) {
			r.report.Paused = true
			r.Want.Paused = true
		},
		"moving":    func(r *rig) { r.assignSource().Send = false },
		"restoring": func(r *rig) { r.Want.Restore = &logv1.RestoreFrom{Index: 33} },
	}, func(t *testing.T, change func(*rig)) {
		r := oversizedRig(t)
		change(r)
		r.wantActions()
	})
}

// Seed 1156266: the cluster moved the VM, and started it again.
func TestVMFinishesWhileAnActionHangs(t *testing.T) {
	r := oversizedRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.wantActions(Balloon)
	r.endGuest(crash)
	r.wantActions()
	wantEqual(t, r.Observation().Finished, true)
}
