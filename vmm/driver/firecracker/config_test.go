package firecracker

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/driver/drivertest"
	"github.com/blixard/blixard/vmm/storage"
)

func TestConfig(t *testing.T) {
	b := drivertest.SampleBoot()
	b.Disks = append(b.Disks, storage.Disk{Name: "a-b", Path: "/s/volumes/1-7/disk", OpsPerSecond: 50})
	c, err := (&Driver{}).buildConfig(b)
	if err != nil {
		t.Fatal(err)
	}
	if c.Boot.Args != `console=ttyS0 quiet panic=-1 reboot=k pci=off i8042.noaux i8042.nomux i8042.dumbkbd blixard.agent=vsock blixard.disks=root,data,a-b blixard.name=web blixard.uid=1-5 blixard.attempt=2 root=/dev/vda x="a b"` ||
		c.Boot.Kernel != "/s/kernel" || c.Boot.Initrd != "/s/initrd" || c.Machine != (machine{VCPUs: 2, MemoryMiB: 256}) ||
		c.Drives[1] != (drive{ID: "data", Path: "drives/data", Root: false, ReadOnly: true, Cache: "Writeback", Limiter: nil}) || c.Drives[2].ID != "a_b" || c.Drives[2].Path != "drives/a-b" || c.Drives[2].ReadOnly ||
		*c.Drives[0].Limiter.Bandwidth != (bucket{Size: 1e6, Refill: 1000}) || *c.Drives[0].Limiter.Ops != (bucket{Size: 100, Refill: 1000}) || c.Drives[2].Limiter.Bandwidth != nil || c.Drives[2].Limiter.Ops.Size != 50 {
		t.Errorf("%+v", c)
	}
	b.Disks = append(b.Disks, storage.Disk{Name: "a_b", Path: "/s/other.raw"})
	if _, err := (&Driver{}).buildConfig(b); err == nil || !strings.Contains(err.Error(), "rename one") {
		t.Error(err)
	}
}
