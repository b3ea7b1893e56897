package container

import (
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
)

// Identity is what a guest from a template gets from its host. Disks and Config.Nets have the order of the placeholders.
type Identity struct {
	Config *Config `json:"config"`
	Disks  []Disk  `json:"disks"`
}

// Disk is a disk of the VM.
type Disk struct {
	Name     string `json:"name"`
	ReadOnly bool   `json:"read_only,omitempty"`
}

// Placeholders are the devices of a template's disks. They are empty, so the kernel has no cached blocks of them.
type Placeholders []string

// FindPlaceholders returns the disks whose serial numbers are 0, 1 and so on.
func FindPlaceholders() (list Placeholders) {
	for {
		serial := strconv.Itoa(len(list))
		device, err := boot.Params{}.FindDisk(os.DirFS("/sys/block"), serial)
		if err != nil {
			return list
		}
		list = append(list, "/dev/"+device)
	}
}

// Replace waits until the kernel has the sizes of the real disks, and marks the read-only ones. QEMU enforces that mark.
// The result has the device of each disk, by name.
func (list Placeholders) Replace(disks []Disk) (map[string]string, error) {
	if len(disks) != len(list) {
		return nil, fmt.Errorf("the template has %d disks, and the VM %d", len(list), len(disks))
	}

	devices := map[string]string{}
	for i, d := range disks {
		if err := d.adopt(list[i]); err != nil {
			return nil, fmt.Errorf("disk %s: %w", d.Name, err)
		}
		devices[d.Name] = list[i]
	}
	return devices, nil
}

// adopt waits until a placeholder has the size of the disk, and marks it if that is read-only.
func (d Disk) adopt(device string) error {
	fd, err := unix.Open(device, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	deadline := time.Now().Add(diskTimeout)
	for {
		if size, _ := unix.Seek(fd, 0, unix.SEEK_END); size > 0 {
			break
		}
		if time.Now().After(deadline) {
			return unix.ENOMEDIUM
		}
		time.Sleep(time.Millisecond)
	}

	if d.ReadOnly {
		return unix.IoctlSetPointerInt(fd, unix.BLKROSET, 1)
	}
	return nil
}

// scanPartitions reads the partition table of a disk, which a guest from a template has not seen at its boot.
func scanPartitions(device string) {
	if f, err := os.Open(device); err == nil {
		_ = unix.IoctlSetInt(int(f.Fd()), unix.BLKRRPART, 0) // a boot also ignores a bad table
		_ = f.Close()
	}
}
