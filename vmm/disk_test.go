package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/shim"
)

func TestForeignInstanceIsKilledAndRemoved(t *testing.T) {
	runCases(t, changes{
		"unassigned":                  (*rig).unassignVM,
		"other index":                 (*rig).replaceVM,
		"other generation":            func(r *rig) { r.Want.Incarnation.Generation++ },
		"other index of a deleted VM": func(r *rig) { r.replaceVM(); r.deleteVM() },
		"record is lost":              func(r *rig) { r.report.Instance = shim.Instance{UID: r.UID} },
	}, func(t *testing.T, change func(*rig)) {
		r := runningRig(t)
		change(r)
		r.wantActions(Kill)
		r.wantStatus(stopping, "NotAssigned", "not assigned")

		r.endGuest(nil)
		r.wantActions(Remove)
		r.wantFailures(0)
	})
}

func inventoryOf(reports ...*logv1.VolumeReport) *logv1.VolumeInventory {
	return &logv1.VolumeInventory{Volumes: reports}
}

func TestBackoffEndsWhenAllMissingVolumesAreBack(t *testing.T) {
	r := builtRig(t)
	r.finishWith(Start, Done{Err: "the cause", Missing: []string{"a", "b"}})
	first := &logv1.VolumeReport{Uid: "a"}

	for _, second := range []*logv1.VolumeReport{{Uid: "another"}, {Uid: "b", Absent: true}, {Uid: "b", Error: "shrunk"}} {
		wantEqual(t, r.ObserveVolumes(inventoryOf(first, second)), false)
		r.wantActions()
	}

	wantEqual(t, r.ObserveVolumes(inventoryOf(first, &logv1.VolumeReport{Uid: "b"})), true)
	r.wantActions(Start)
	r.wantFailures(0)
}

func TestStartWithoutItsMountIsRepeatedInSpiteOfThePolicy(t *testing.T) {
	r := builtRig(t)
	r.Want.Spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	refusal := Done{Err: "not mounted", Missing: []string{"/tank/db"}, AwaitsMount: true}
	for range 10 {
		r.finishWith(Start, refusal)
		r.wantActions()
		r.now += mountRetry
		wantEqual(t, r.wantActions(Start).Restarts, 0)
	}

	r.finishWith(Start, Done{Err: "another cause"})
	r.wantNoMoreActions()
}

func TestStartAfterAWaitHasNoFailures(t *testing.T) {
	r := builtRig(t)
	for range 4 {
		r.finishWith(Start, Done{Err: "not mounted", Missing: []string{"/tank/db"}, AwaitsMount: true})
		r.wantActions()
		r.now += mountRetry
		r.wantActions(Start)
	}
	r.wantFailures(4)

	r.finishAction(Start, "")
	r.wantFailures(0)
}

func TestOneOffDoesNotWaitForAMount(t *testing.T) {
	r := builtRig(t)
	r.Want.Spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	r.Want.Spec.OneOff = true
	r.finishWith(Start, Done{Err: "not mounted", Missing: []string{"/tank/db"}, AwaitsMount: true})
	r.wantNoMoreActions()
}

func TestStartOpensOnlyTheOwnVolumesOfItsSpec(t *testing.T) {
	r := newRig(t)
	r.Want.Spec.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Disks: []*blixardv1.Disk{{Name: "data", SizeBytes: 1 << 20}}}}
	named := &logv1.VolumeConfig{Disk: "named", Volume: &logv1.DesiredVolume{}}
	dropped := &logv1.VolumeConfig{Disk: "dropped", Volume: &logv1.DesiredVolume{Owner: r.UID}}
	own := &logv1.VolumeConfig{Disk: "data", Volume: &logv1.DesiredVolume{Owner: r.UID}}
	r.Want.Volumes = []*logv1.VolumeConfig{named, dropped, own}

	r.wantActions(Build)
	r.finishAction(Build, "")

	wantEqual(t, r.wantActions(Start).Assignment.Volumes, []*logv1.VolumeConfig{named, own})
	wantEqual(t, r.Want.Volumes, []*logv1.VolumeConfig{named, dropped, own})
}
