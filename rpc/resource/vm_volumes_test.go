package resource

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// 'rm -v' and a failed 'run' delete the unnamed volumes of their VM.
func TestVolumeOfEarlierVMIsNotUnnamed(t *testing.T) {
	for _, c := range []struct {
		name, uid string
		want      bool
	}{
		{"created with the VM", "1-42.0", true},
		{"created by an update", "1-42.1-50.0", true},
		{"created for another VM, and mounted by its name", "1-7.0", false},
	} {
		status := &blixardv1.VMStatus{}
		addDisksAndVolumes(status, &logv1.VM{Uid: "1-42", Volumes: []*logv1.VolumeHold{{Uid: c.uid}}})
		if got := status.Volumes[0].Unnamed; got != c.want {
			t.Errorf("%s: unnamed is %t", c.name, got)
		}
	}
}
