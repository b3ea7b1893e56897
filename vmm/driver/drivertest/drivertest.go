// Package drivertest has the fixtures that the tests of all drivers share.
package drivertest

import (
	"os"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// SampleBoot returns a boot with two disks, whose paths don't exist.
func SampleBoot() driver.Boot {
	return driver.Boot{
		Name:      "web",
		Instance:  shim.Instance{UID: "1-5", Generation: 1, Index: 7, Attempt: 2},
		VCPUs:     2,
		MemoryMiB: 256,
		Kernel:    "/s/kernel",
		Initrd:    "/s/initrd",
		Image:     &blixardv1.BootImage{Cmdline: `root=/dev/vda x="a b"`},
		Disks: []storage.Disk{
			{Name: "root", Path: "/s/vms/1-5/disks/root.raw", Bytes: 1 << 30, BytesPerSecond: 1e6, OpsPerSecond: 100},
			{Name: "data", Path: "/s/vms/1-5/disks/data.raw", ReadOnly: true, Bytes: 1 << 20},
		},
		Dir: driver.Dir{Run: "/r/v/ab", State: "/s/vms/1-5", Console: "/s/vms/1-5/console.log"},
	}
}

// SocketDir returns a temporary directory whose path is short enough for sockets.
func SocketDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "bx")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}
