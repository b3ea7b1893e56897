package driver

import (
	"os"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestDevicesMakeQ35TheDefault(t *testing.T) {
	for want, spec := range map[bool]*blixardv1.VMSpec{
		true:  {Devices: []*blixardv1.DeviceRequest{{Kind: "gpu"}}},
		false: {Devices: []*blixardv1.DeviceRequest{{Kind: "gpu"}}, Machine: blixardv1.Machine_MACHINE_MICROVM},
	} {
		if UsesQ35(spec) != want {
			t.Errorf("%v is on a PC: %t", spec, !want)
		}
	}
}

func TestSharesPreventMigration(t *testing.T) {
	b := Boot{}
	b.Shares = []Share{{Tag: "a", Socket: "/r/fs,0", Step: []string{"/s"}}}
	isRoot := os.Geteuid() == 0 // only root can create the namespace
	if c := b.AddSteps(Command{Shape: "x"}); c.Shape != "" || c.PIDNamespace != isRoot || len(c.Steps.Sidecars) != 1 {
		t.Errorf("it could be moved, or is not held: %+v", c)
	}
}
