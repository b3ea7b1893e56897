package vm

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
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

func TestDeletionMentionsTrashOnlyForDataThatGoThere(t *testing.T) {
	layer := []*blixardv1.VMDisk{{Name: bootspec.WritableLayerDisk}}
	named := []*blixardv1.VMVolume{{Volume: "data"}}
	for _, c := range []struct {
		name                     string
		status                   *blixardv1.VMStatus
		isTemporary, withVolumes bool
		remaining                map[string]*blixardv1.Volume
		want                     bool
	}{
		{name: "no disks", status: &blixardv1.VMStatus{}},
		{name: "a layer", status: &blixardv1.VMStatus{Disks: layer}, want: true},
		{name: "the layer of --rm", status: &blixardv1.VMStatus{Disks: layer}, isTemporary: true},
		{
			name:        "an unnamed volume of --rm",
			status:      &blixardv1.VMStatus{Volumes: []*blixardv1.VMVolume{{Volume: "data", Unnamed: true}}},
			isTemporary: true,
			want:        true,
		},
		{name: "a volume without --volumes", status: &blixardv1.VMStatus{Volumes: named}},
		{name: "a deleted volume", status: &blixardv1.VMStatus{Volumes: named}, withVolumes: true, want: true},
		{
			name:        "a volume that --volumes has kept",
			status:      &blixardv1.VMStatus{Volumes: named},
			withVolumes: true,
			remaining:   map[string]*blixardv1.Volume{"data": {}},
		},
	} {
		vm := &blixardv1.VM{Spec: &blixardv1.VMSpec{DeleteAfterEnd: c.isTemporary}, Status: c.status}
		if got := leavesDataForTrash(vm, c.withVolumes, c.remaining); got != c.want {
			t.Errorf("%s: got %t, want %t", c.name, got, c.want)
		}
	}
}
