package cluster

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	dayMs  = 24 * 3600_000
	weekMs = 7 * dayMs
)

func TestVolumeOfDeletedVMIsPurgedOnlyByARequestThatMeansIt(t *testing.T) {
	const (
		requested = logv1.DeletionCause_DELETION_CAUSE_REQUESTED
		purged    = logv1.DeletionCause_DELETION_CAUSE_PURGED
	)
	for name, c := range map[string]struct {
		requests []*logv1.DeleteVMOp
		want     logv1.DeletionCause
	}{
		"a purge with the volumes":             {[]*logv1.DeleteVMOp{{Volumes: true, Purge: true}}, purged},
		"a later purge with the volumes":       {[]*logv1.DeleteVMOp{{Volumes: true}, {Volumes: true, Purge: true}}, purged},
		"a later purge without the volumes":    {[]*logv1.DeleteVMOp{{Volumes: true}, {Purge: true}}, requested},
		"an earlier purge without the volumes": {[]*logv1.DeleteVMOp{{Purge: true}, {Volumes: true}}, requested},
	} {
		t.Run(name, func(t *testing.T) {
			s := copiesScene(t)
			for _, op := range c.requests {
				op.Name = "db"
				s.accept(op)
			}
			s.observe("db", asRemoved)

			volume := s.Volume("data")
			wantEqual(t, volume.GetDeleting().GetCause(), c.want)
			wantEqual(t, volume.Copies[0].GetRemoving().GetDeletion().GetCause(), c.want)
		})
	}
}

func TestMirrorThatIsOutOfSyncGoesToTrashAsOutdated(t *testing.T) {
	s := copiesScene(t)
	s.changeInSyncCopies("data", dropCopy, "bee")
	s.accept(&logv1.DeleteVMOp{Name: "db", Volumes: true})
	s.observe("db", asRemoved)

	wantEqual(t, s.Volume("data").Copies[0].GetRemoving().GetDeletion().GetOutdated(), true)
}

func TestOnlyVMThatWasAlwaysTemporaryLosesItsDataEarly(t *testing.T) {
	const (
		purged    = logv1.DeletionCause_DELETION_CAUSE_PURGED
		temporary = logv1.DeletionCause_DELETION_CAUSE_TEMPORARY
	)
	spec := func(isTemporary bool) *blixardv1.VMSpec {
		return edited(referenceSpec("web"), fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER, "DeleteAfterEnd": isTemporary})
	}
	for name, c := range map[string]struct {
		isTemporary  []bool // in each generation
		isRestored   bool
		layer        logv1.DeletionCause
		isDisposable bool // the volume of its image
	}{
		"always temporary":            {isTemporary: []bool{true}, layer: purged, isDisposable: true},
		"kept for a while":            {isTemporary: []bool{true, false, true}, layer: temporary},
		"perhaps kept after a backup": {isTemporary: []bool{true}, isRestored: true, layer: temporary},
	} {
		t.Run(name, func(t *testing.T) {
			s := containerScene(t, "/data")
			vm := s.runVM("app", spec(c.isTemporary[0]))
			for _, isTemporary := range c.isTemporary[1:] {
				vm = s.accept(updateCmd("app", spec(isTemporary))).GetVm()
			}
			if c.isRestored {
				s = s.restoreBackup(s.takeBackup())
			}

			vm = edited(vm, fields{"DeletionCause": temporary})
			wantEqual(t, s.newDeletionWithVM(s.ownVolume(vm, bootspec.WritableLayerDisk), vm).Cause, c.layer)
			volume := s.Volume(vm.Spec.Volumes[0].Volume)
			wantFields(t, s.newDeletionWithVM(volume, vm), fields{"Cause": temporary, "Disposable": c.isDisposable})
		})
	}
}

func TestEphemeralLayerThatGotRmByAnUpdateGoesToTrash(t *testing.T) {
	spec := edited(referenceSpec("web"), fields{"RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER, "OnHostLoss": replace})
	s := containerScene(t)
	layer := s.ownVolume(s.runVM("app", spec), bootspec.WritableLayerDisk)
	s.accept(updateCmd("app", edited(spec, fields{"DeleteAfterEnd": true})))

	s.deleteAndAck("app")
	wantFields(t, s.Volume(layer.Name).GetDeleting(), fields{"Cause": logv1.DeletionCause_DELETION_CAUSE_REQUESTED, "Disposable": true})
}

func TestCopyOfFailedMoveIsDisposableOnlyWhileItsSourceResponds(t *testing.T) {
	for name, c := range map[string]struct {
		end          func(*scene)
		isDisposable bool
	}{
		"the target fails":   {func(s *scene) { s.reportStep(s.VM("web"), false, broken) }, true},
		"the source is lost": {func(s *scene) { s.suspect("ant", true); s.fence("ant", epochFenced) }, false},
		"the source is fenced without having been suspect": {func(s *scene) { s.fence("ant", epochFenced) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := movingVolumeScene(t, "data")
			c.end(s)
			wantFields(t, s.Volume("data").Copies[0].GetRemoving().GetDeletion(), fields{"Disposable": c.isDisposable, "KeepMs": weekMs})
		})
	}
}
