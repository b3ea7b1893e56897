package vm

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestDeletionReportsWhatHappenedToVolume(t *testing.T) {
	const kept = "Kept: volume data. 'blixard volume delete data' deletes them\n"
	vm := &blixardv1.VM{Status: &blixardv1.VMStatus{Volumes: []*blixardv1.VMVolume{{Volume: "data"}}}}
	for _, c := range []struct {
		name        string
		withVolumes bool
		status      *blixardv1.VolumeStatus // nil if the volume was not found
		want        string
	}{
		{"without --volumes", false, nil, kept},
		{"gone", true, nil, "Deleted: volume data\n"},
		{"unused", true, &blixardv1.VolumeStatus{}, kept},
		{"used by another VM", true, &blixardv1.VolumeStatus{Users: []*blixardv1.VolumeUser{{Vm: "other"}}}, "Kept for other VMs: volume data\n"},
		{"still being deleted", true, &blixardv1.VolumeStatus{Phase: blixardv1.VolumePhase_VOLUME_PHASE_DELETING}, ""},
	} {
		remaining := map[string]*blixardv1.Volume{}
		if c.status != nil {
			remaining["data"] = &blixardv1.Volume{Status: c.status}
		}
		if got := deletedVMVolumesText(vm, c.withVolumes, remaining); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
