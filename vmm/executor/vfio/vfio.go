// Package vfio takes PCI devices from the host, so that a hypervisor can pass them to its guest.
//
// The IOMMU confines the DMA of a device to one guest. It can't tell the devices of an IOMMU group apart, so the kernel hands out
// whole groups: the file /dev/vfio/GROUP can be open only once. See Documentation/driver-api/vfio.rst in Linux.
//
//	the host's driver ──Take──► vfio-pci, reset ──the hypervisor opens the group──► in a guest
//	                               ▲                                                    │
//	                               └──────────Take, after the hypervisor's end──────────┘
//
// A device never returns to the host's driver, which would read what a guest has left on it. The package stores nothing, because
// sysfs has all state. So a new daemon continues where the last one ended, and a reboot returns to the left of the diagram.
package vfio

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/advice"
)

const (
	vfioDriver    = "vfio-pci"
	devicesDir    = "/sys/bus/pci/devices"
	containerFile = "/dev/vfio/vfio"
)

// Bus is the PCI bus of a machine. Its methods may be called concurrently.
type Bus struct {
	root string // of /sys, /dev and /proc
	// open opens the files on which the kernel acts: devices, and the writable attributes in sysfs.
	open func(path string, flag int) (io.WriteCloser, error)
	// isForVolumes reports whether a VM may have a disk in /dev as a volume.
	isForVolumes func(disk string) bool

	// mu serializes the methods, because each would mistake the exclusive opens of another for a use by the host.
	mu sync.Mutex
}

// HostBus returns the bus of this machine. isForVolumes reports whether a VM may have a disk, such as /dev/sda1, as a volume.
// The controller of such a disk is not passed through, because the disk may have the data of a stopped VM.
func HostBus(isForVolumes func(disk string) bool) *Bus {
	open := func(path string, flag int) (io.WriteCloser, error) { return os.OpenFile(path, flag, 0) }
	return &Bus{root: "/", open: open, isForVolumes: isForVolumes}
}

// Unusable returns why devices can't be passed through now, by their addresses. The other devices are usable, also those that
// a guest has. Unusable changes nothing.
func (b *Bus) Unusable(addresses []string) map[string]error {
	b.mu.Lock()
	defer b.mu.Unlock()

	reasons := map[string]error{}
	firstOfGroup := map[string]string{}
	for _, address := range slices.Sorted(slices.Values(addresses)) {
		dev, err := b.inspect(address)
		if err != nil {
			reasons[address] = err
			continue
		}
		if first := firstOfGroup[dev.group]; first != "" {
			reasons[address] = fmt.Errorf("it shares the IOMMU group %s with %s, and two VMs can't share a group: offer only one of the devices",
				dev.group, first)
			continue
		}
		firstOfGroup[dev.group] = address
	}
	return reasons
}

// Take binds devices to vfio-pci and resets them. It returns the files that a hypervisor must open. If one of the devices is
// in use, the host keeps all of them.
func (b *Bus) Take(addresses []string) (files []string, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	var devices []device
	for _, address := range addresses {
		dev, err := b.inspect(address)
		if err == nil {
			err = b.checkNotOpen(dev.nodes)
		}
		if err != nil {
			return nil, refusal(address, err)
		}

		// A bound device may still be in a guest. That refusal must come before the host loses another device.
		if isVFIO(dev.driver) {
			devices = slices.Insert(devices, 0, dev)
		} else {
			devices = append(devices, dev)
		}
	}

	files = []string{b.path(containerFile)}
	for _, dev := range devices {
		if err := b.bind(dev); err != nil {
			return nil, refusal(dev.address, err)
		}
		if err := b.reset(dev); err != nil {
			return nil, refusal(dev.address, err)
		}
		files = append(files, b.groupFile(dev))
	}
	return files, nil
}

func refusal(address string, why error) error {
	return fmt.Errorf("can't pass the device %s to the VM: %w", address, why)
}

// device is a PCI device that can be passed through.
type device struct {
	address string
	dir     string // in sysfs
	group   string
	driver  string   // "" if it has none
	nodes   []string // the files in /dev that the host's driver provides
}

// inspect returns the device at an address, or why it can't be passed through.
func (b *Bus) inspect(address string) (device, error) {
	dir, err := filepath.EvalSymlinks(b.path(devicesDir, address))
	if err != nil {
		return device{}, errors.New("it does not exist: 'lspci -D' lists the devices")
	}

	dev := device{address: address, dir: dir, group: linkName(dir, "iommu_group"), driver: linkName(dir, "driver")}
	if dev.group == "" {
		return device{}, errors.New("it is not in an IOMMU group, so it could write to all memory of the host: " +
			"enable the IOMMU in the firmware, and with the kernel argument intel_iommu=on")
	}

	if isVFIO(dev.driver) {
		if err := unix.Access(b.groupFile(dev), unix.R_OK|unix.W_OK); err != nil {
			return device{}, fmt.Errorf("the daemon can't open %s (%w): give that file to the user of the daemon", b.groupFile(dev), err)
		}
	} else {
		dev.nodes, err = b.checkUnused(dev)
		if err != nil {
			return device{}, err
		}
	}

	if err := checkGroup(dev); err != nil {
		return device{}, err
	}
	if _, err := os.Stat(filepath.Join(dir, "reset")); err != nil {
		return device{}, errors.New("the kernel can't reset it, so a VM would get the state that the previous one has left: use another device")
	}
	return dev, nil
}

// isVFIO reports whether a driver is vfio-pci, or a vendor's variant of it, such as mlx5_vfio_pci.
func isVFIO(driver string) bool {
	return strings.HasSuffix(strings.ReplaceAll(driver, "_", "-"), vfioDriver)
}

// checkGroup refuses a device if the host has a driver for another device of its group. A guest could reach that one.
func checkGroup(dev device) error {
	membersDir := filepath.Join(dev.dir, "iommu_group", "devices")
	members, err := os.ReadDir(membersDir)
	if err != nil {
		return fmt.Errorf("list its IOMMU group: %w", err)
	}

	withoutDMA := []string{"", "pci-stub", "pcieport"}
	for _, member := range members {
		driver := linkName(filepath.Join(membersDir, member.Name()), "driver")
		if member.Name() == dev.address || isVFIO(driver) || slices.Contains(withoutDMA, driver) {
			continue
		}
		return fmt.Errorf("it shares the IOMMU group %s with %s, which has the host's driver %s: "+
			"use another slot, or if the host does not need that device, %s", dev.group, member.Name(), driver, bindAdvice(member.Name()))
	}
	return nil
}

// bindAdvice tells an operator how to bind a device to vfio-pci, now and at each boot.
func bindAdvice(address string) string {
	return fmt.Sprintf("run 'driverctl set-override %s %s'", advice.Word(address), advice.Word(vfioDriver))
}

// bind gives a device to vfio-pci. After a failure, the host's driver has it again.
func (b *Bus) bind(dev device) error {
	if isVFIO(dev.driver) {
		return nil
	}
	if _, err := os.Stat(b.path("/sys/bus/pci/drivers", vfioDriver)); err != nil {
		if out, err := exec.Command("modprobe", vfioDriver).CombinedOutput(); err != nil {
			return fmt.Errorf("load the kernel module %s: %w: %s", vfioDriver, err, strings.TrimSpace(string(out)))
		}
	}

	err := b.rebind(dev, vfioDriver)
	if err == nil && linkName(dev.dir, "driver") != vfioDriver {
		err = errors.New("the driver has rejected it ('dmesg' has the reason)")
	}
	if err != nil {
		const anyDriver = "\n"
		return errors.Join(fmt.Errorf("bind it to %s: %w", vfioDriver, err), b.rebind(dev, anyDriver))
	}
	return nil
}

// rebind detaches a device from its driver, and lets the kernel attach the given one.
func (b *Bus) rebind(dev device, driver string) error {
	if err := b.write(filepath.Join(dev.dir, "driver_override"), driver); err != nil {
		return err
	}
	if linkName(dev.dir, "driver") != "" {
		if err := b.write(filepath.Join(dev.dir, "driver", "unbind"), dev.address); err != nil {
			return err
		}
	}
	return b.write(b.path("/sys/bus/pci/drivers_probe"), dev.address)
}

// reset resets a device that no process has. The open group keeps others away meanwhile.
func (b *Bus) reset(dev device) error {
	group, err := b.open(b.groupFile(dev), os.O_RDWR)
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("another process has it: 'fuser -v %s' shows which", advice.Word(b.groupFile(dev)))
	}
	if err != nil {
		return err
	}
	defer group.Close()

	// The kernel also resets a device when the hypervisor opens it, but ignores a failure. That is all for a daemon without root.
	err = b.write(filepath.Join(dev.dir, "reset"), "1")
	if err != nil && !errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("its reset has failed, so it may have the state of the previous VM: reboot the host: %w", err)
	}
	return nil
}

func (b *Bus) groupFile(dev device) string { return b.path("/dev/vfio", dev.group) }

func (b *Bus) path(parts ...string) string { return filepath.Join(b.root, filepath.Join(parts...)) }

// write sets an attribute in sysfs.
func (b *Bus) write(path, value string) error {
	file, err := b.open(path, os.O_WRONLY)
	if err != nil {
		return err
	}
	_, err = io.WriteString(file, value)
	return errors.Join(err, file.Close())
}

// attribute returns the content of a file in sysfs, or "" if it can't be read.
func attribute(dir, name string) string {
	content, _ := os.ReadFile(filepath.Join(dir, name)) // most attributes are optional
	return strings.TrimSpace(string(content))
}

// linkName returns the last element of the target of a link in sysfs, or "" if there is no such link.
func linkName(dir, name string) string {
	target, err := os.Readlink(filepath.Join(dir, name))
	if err != nil {
		return ""
	}
	return filepath.Base(target)
}
