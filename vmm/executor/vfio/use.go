package vfio

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/advice"
)

// The kernel unbinds a driver without regard to its users: a mounted file system loses its disk. So a device is taken from a
// driver only if the kernel can show that it is idle, which it can for disks and network interfaces. The operator binds all
// others, such as a GPU or a USB controller.

// The prefixes of the attribute "class".
const (
	storageClass = "0x01"
	networkClass = "0x02"
)

// checkUnused returns an error unless the daemon can take a device from the host without harm. nodes are the device's files in /dev.
func (b *Bus) checkUnused(dev device) (nodes []string, err error) {
	if attribute(dev.dir, "boot_vga") == "1" { // the console needs no driver of the device
		return nil, errors.New("it shows the console of the host: if the host does not need that, " + bindAdvice(dev.address))
	}
	if count := attribute(dev.dir, "sriov_numvfs"); count != "" && count != "0" {
		return nil, errors.New("it has virtual functions, which depend on its driver: offer those instead")
	}

	if dev.driver != "" && dev.driver != "pci-stub" {
		nodes, err = b.checkDriverIdle(dev)
		if err != nil {
			return nil, err
		}
	}
	if unix.Access(filepath.Join(dev.dir, "driver_override"), unix.W_OK) != nil {
		return nil, errors.New("the daemon is not allowed to change its driver: if the host does not need the device, " + bindAdvice(dev.address))
	}
	return nodes, nil
}

// checkDriverIdle is checkUnused for the disks and interfaces that the host's driver provides.
func (b *Bus) checkDriverIdle(dev device) (nodes []string, err error) {
	found, err := b.findChildren(dev)
	if err != nil {
		return nil, fmt.Errorf("list its disks and interfaces: %w", err)
	}

	// A driver without children may still be starting, or its interface is in another network namespace.
	class := attribute(dev.dir, "class")
	hasDisks := strings.HasPrefix(class, storageClass) && len(found.disks) > 0
	hasInterfaces := strings.HasPrefix(class, networkClass) && len(found.interfaces) > 0
	if found.hasRDMA || (!hasDisks && !hasInterfaces) {
		return nil, fmt.Errorf("it has the host's driver %s, and Blixard can't tell whether the host uses it: if not, %s",
			dev.driver, bindAdvice(dev.address))
	}

	for _, dir := range found.interfaces {
		flags, err := strconv.ParseUint(attribute(dir, "flags"), 0, 32)
		if err != nil || flags&unix.IFF_UP != 0 {
			return nil, fmt.Errorf("its interface %[1]s is up on the host: if the host does not need it, run 'ip link set %[1]s down'",
				advice.Word(filepath.Base(dir)))
		}
	}
	for _, disk := range found.disks {
		if b.isForVolumes(disk) {
			return nil, fmt.Errorf("its disk %s is in allow_paths, so it may have the volume of a stopped VM: if not, remove it there", disk)
		}
		if err := b.checkDiskIdle(disk); err != nil {
			return nil, err
		}
	}
	return slices.Concat(found.disks, found.others), nil
}

// children are what a driver provides for a device.
type children struct {
	disks      []string // in /dev, with their partitions
	others     []string // the other files in /dev
	interfaces []string // directories in sysfs
	hasRDMA    bool     // RDMA works while the interface is down
}

// nvmePath matches a path to a multipath NVMe disk. The disk nvme0n1 with the path nvme0c2n1 is not below its controller in sysfs.
var nvmePath = regexp.MustCompile(`^(nvme\d+)c\d+(n\d+)$`)

func (b *Bus) findChildren(dev device) (found children, err error) {
	err = filepath.WalkDir(dev.dir, func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() {
			return err
		}

		switch linkName(dir, "subsystem") {
		case "net":
			found.interfaces = append(found.interfaces, dir)
		case "infiniband":
			found.hasRDMA = true
		case "block":
			disk := nvmePath.ReplaceAllString(entry.Name(), "$1$2")
			partitions, _ := filepath.Glob(b.path("/sys/class/block", disk, disk+"*")) // the pattern is valid
			for _, name := range append([]string{disk}, partitions...) {
				found.disks = append(found.disks, "/dev/"+filepath.Base(name))
			}
			return fs.SkipDir
		default:
			for line := range strings.Lines(attribute(dir, "uevent")) {
				if name, isNode := strings.CutPrefix(line, "DEVNAME="); isNode {
					found.others = append(found.others, "/dev/"+strings.TrimSpace(name))
				}
			}
		}
		return nil
	})
	return found, err
}

// checkDiskIdle asks the kernel whether a disk is claimed. File systems in any namespace, swap, the device mapper, md and ZFS all claim theirs.
func (b *Bus) checkDiskIdle(disk string) error {
	file, err := b.open(b.path(disk), os.O_RDONLY|os.O_EXCL|unix.O_NONBLOCK)
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("the host uses its disk %[1]s, for a file system, swap, a volume group, a RAID or a pool: 'lsblk -f %[1]s' shows which", advice.Word(disk))
	}
	if err != nil {
		return fmt.Errorf("check whether the host uses its disk: %w", err)
	}
	return file.Close()
}

// checkNotOpen returns an error if a process or a loop device has one of some files in /dev. Neither needs a claim.
// The search is too slow for a periodic check.
func (b *Bus) checkNotOpen(nodes []string) error {
	if len(nodes) == 0 {
		return nil
	}

	loops, _ := filepath.Glob(b.path("/sys/class/block/loop*")) // the patterns are valid
	for _, loop := range loops {
		if node := attribute(loop, "loop/backing_file"); slices.Contains(nodes, node) {
			return fmt.Errorf("the host uses its disk %s for /dev/%s: 'losetup' lists such devices", node, filepath.Base(loop))
		}
	}

	processes, _ := filepath.Glob(b.path("/proc/[0-9]*"))
	for _, process := range processes {
		descriptors, _ := os.ReadDir(filepath.Join(process, "fd")) // the process may have ended
		for _, descriptor := range descriptors {
			node, _ := os.Readlink(filepath.Join(process, "fd", descriptor.Name()))
			if slices.Contains(nodes, node) {
				return fmt.Errorf("the process %s (%s) of the host has opened %s: end that process first",
					filepath.Base(process), attribute(process, "comm"), node)
			}
		}
	}
	return nil
}
