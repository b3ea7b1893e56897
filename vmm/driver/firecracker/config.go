package firecracker

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/storage"
)

// config is the part of Firecracker's configuration file that Blixard uses. The drives
// field is required, even if empty.
type config struct {
	Boot    bootSource `json:"boot-source"`
	Machine machine    `json:"machine-config"`
	Drives  []drive    `json:"drives"`
	NICs    []nic      `json:"network-interfaces,omitempty"`
	Balloon balloon    `json:"balloon"`
	Vsock   vsock      `json:"vsock"`
}

type vsock struct {
	CID  uint32 `json:"guest_cid,omitempty"` // not in a request to load a snapshot
	Path string `json:"uds_path"`
}

// balloon configures an initially empty balloon. Statistics are the only way to read its
// size.
type balloon struct {
	MiB          uint64 `json:"amount_mib"`
	DeflateOnOOM bool   `json:"deflate_on_oom"`
	Statistics   int    `json:"stats_polling_interval_s"`
}

type nic struct {
	ID  string `json:"iface_id"`
	Tap string `json:"host_dev_name"`
	MAC string `json:"guest_mac"`
}

type bootSource struct {
	Kernel string `json:"kernel_image_path"`
	Initrd string `json:"initrd_path,omitempty"`
	Args   string `json:"boot_args"`
}

type machine struct {
	VCPUs     uint32 `json:"vcpu_count"`
	MemoryMiB uint64 `json:"mem_size_mib"`
}

type drive struct {
	ID       string `json:"drive_id"`
	Path     string `json:"path_on_host"`
	Root     bool   `json:"is_root_device"`
	ReadOnly bool   `json:"is_read_only"`
	Cache    string `json:"cache_type"`

	Limiter *limiter `json:"rate_limiter,omitempty"`
}

// writeback is the cache type that passes a guest's flushes on to the host's disk. The default drops them.
const writeback = "Writeback"

// limiter has a bucket of tokens for bytes, and one for operations.
type limiter struct {
	Bandwidth *bucket `json:"bandwidth,omitempty"`
	Ops       *bucket `json:"ops,omitempty"`
}

type bucket struct {
	Size   uint64 `json:"size"`
	Refill uint64 `json:"refill_time"` // ms
}

func rateLimiter(d storage.Disk) *limiter {
	if d.BytesPerSecond == 0 && d.OpsPerSecond == 0 {
		return nil
	}
	l := new(limiter)
	if d.BytesPerSecond > 0 {
		l.Bandwidth = &bucket{d.BytesPerSecond, httpvm.RefillMs}
	}
	if d.OpsPerSecond > 0 {
		l.Ops = &bucket{d.OpsPerSecond, httpvm.RefillMs}
	}
	return l
}

func (d *Driver) buildConfig(b driver.Boot) (config, error) {
	// The keyboard controller only sends Ctrl-Alt-Del, and Linux would wait for its other functions.
	words := []string{"console=ttyS0", "quiet", "panic=-1", "reboot=k", "pci=off", "i8042.noaux", "i8042.nomux", "i8042.dumbkbd", boot.VsockParam}
	if len(b.Disks) > 0 { // the guest sees no serials, only the order of the drives
		var names []string
		for _, disk := range b.Disks {
			names = append(names, disk.Name)
		}
		words = append(words, boot.DisksParam(names))
	}
	args, err := b.CommandLine(words...)
	if err != nil {
		return config{}, err
	}
	c := config{
		Boot:    bootSource{b.Kernel, b.Initrd, args},
		Machine: machine{b.VCPUs, b.MemoryMiB},
		Drives:  []drive{},
		Balloon: balloon{DeflateOnOOM: true, Statistics: 1},
		Vsock:   vsock{httpvm.GuestCID, d.socketPath(b.Dir, driver.VsockSocket)},
	}
	for _, disk := range b.Disks {
		if disk.Format != "raw" {
			return config{}, fmt.Errorf("disk %s has the format %s, and Firecracker supports only raw", disk.Name, disk.Format)
		}
		// Drive ids cannot contain '-'.
		c.Drives = append(c.Drives, drive{strings.ReplaceAll(disk.Name, "-", "_"), drivePath(disk), false, disk.ReadOnly, writeback, rateLimiter(disk)})
	}
	for i, n := range b.NICs {
		c.NICs = append(c.NICs, nic{nicID(i), n.Tap, n.MAC})
	}
	for i := range c.Drives {
		for j := range i {
			if c.Drives[i].ID == c.Drives[j].ID {
				return c, fmt.Errorf("the disks %s and %s have the same name for Firecracker, which does not support '-': rename one",
					b.Disks[i].Name, b.Disks[j].Name)
			}
		}
	}
	return c, nil
}

func nicID(i int) string { return fmt.Sprintf("eth%d", i) }

// drivesDir has an entry for each disk, in Firecracker's working directory.
const drivesDir = "drives"

// drivePath returns the path at which Firecracker opens a disk. A snapshot contains that path, and a load can't
// change it. So it must be the same for all VMs, or a clone would write to the volumes of the original.
func drivePath(d storage.Disk) string { return filepath.Join(drivesDir, d.Name) }

// linkDrives makes drivePath lead to each disk, for a Firecracker without a jail.
func linkDrives(b driver.Boot) error {
	dir := filepath.Join(b.Dir.State, drivesDir)
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}

	for _, disk := range b.Disks {
		if err := os.Symlink(disk.Path, filepath.Join(b.Dir.State, drivePath(disk))); err != nil {
			return err
		}
	}
	return os.Chmod(dir, 0o711) // for the VM's user
}
