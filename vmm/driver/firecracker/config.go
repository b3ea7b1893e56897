package firecracker

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/bootspec"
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
	MiB              uint64 `json:"amount_mib"`
	DeflateOnOOM     bool   `json:"deflate_on_oom"`
	Statistics       int    `json:"stats_polling_interval_s"`
	ReportsFreePages bool   `json:"free_page_reporting,omitempty"`
}

// reportingVersion is the first version that accepts balloon.ReportsFreePages.
const reportingVersion = "1.14"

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

// rateLimiter returns the limits of a disk, or nil if it has none.
func rateLimiter(disk storage.Disk) *limiter {
	if disk.BytesPerSecond == 0 && disk.OpsPerSecond == 0 {
		return nil
	}

	limits := new(limiter)
	if disk.BytesPerSecond > 0 {
		limits.Bandwidth = &bucket{Size: disk.BytesPerSecond, Refill: httpvm.RefillMs}
	}
	if disk.OpsPerSecond > 0 {
		limits.Ops = &bucket{Size: disk.OpsPerSecond, Refill: httpvm.RefillMs}
	}
	return limits
}

func (d *Driver) buildConfig(b driver.Boot) (config, error) {
	cmdline, err := kernelCmdline(b)
	if err != nil {
		return config{}, err
	}
	drives, err := drivesOf(b.Disks)
	if err != nil {
		return config{}, err
	}
	var nics []nic
	for i, n := range b.NICs {
		nics = append(nics, nic{ID: nicID(i), Tap: n.Tap, MAC: n.MAC})
	}

	return config{
		Boot:    bootSource{Kernel: b.Kernel, Initrd: b.Initrd, Args: cmdline},
		Machine: machine{VCPUs: b.VCPUs, MemoryMiB: b.MemoryMiB},
		Drives:  drives,
		NICs:    nics,
		Balloon: balloon{DeflateOnOOM: true, Statistics: 1, ReportsFreePages: bootspec.CompareVersions(d.version, reportingVersion) >= 0},
		Vsock:   vsock{CID: httpvm.GuestCID, Path: d.socketPath(b.Dir, driver.VsockSocket)},
	}, nil
}

func kernelCmdline(b driver.Boot) (string, error) {
	args := []string{
		"console=ttyS0", "quiet", "panic=-1", "reboot=k", "pci=off",
		// The keyboard controller only sends Ctrl-Alt-Del, and Linux would wait for its other functions.
		"i8042.noaux", "i8042.nomux", "i8042.dumbkbd",
		boot.VsockParam,
	}

	// The guest sees no serials, only the order of the drives.
	if len(b.Disks) > 0 {
		var names []string
		for _, disk := range b.Disks {
			names = append(names, disk.Name)
		}
		args = append(args, boot.DisksParam(names))
	}
	return b.CommandLine(args...)
}

// drivesOf returns a drive for each disk. The result is never nil, because Firecracker requires a list.
func drivesOf(disks []storage.Disk) ([]drive, error) {
	drives := []drive{}
	for _, disk := range disks {
		drives = append(drives, drive{
			ID:       driveID(disk),
			Path:     drivePath(disk),
			ReadOnly: disk.ReadOnly,
			Cache:    writeback,
			Limiter:  rateLimiter(disk),
		})
	}

	for i, disk := range disks {
		for _, earlier := range disks[:i] {
			if driveID(disk) == driveID(earlier) {
				return nil, fmt.Errorf("the disks %s and %s have the same name for Firecracker, which does not support '-': rename one",
					disk.Name, earlier.Name)
			}
		}
	}
	return drives, nil
}

// driveID returns Firecracker's name of a disk, which cannot contain '-'.
func driveID(disk storage.Disk) string { return strings.ReplaceAll(disk.Name, "-", "_") }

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
