package executor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
)

// PCI devices are passed through to one VM with VFIO. The IOMMU confines a device's writes to that
// guest. See Documentation/driver-api/vfio.rst in Linux.

// pciBus holds the directories of the PCI devices in sysfs, and of the VFIO group files.
type pciBus struct{ devices, vfioFiles string }

// hostBus is the bus of this machine.
var hostBus = pciBus{devices: driver.PCIDevices, vfioFiles: "/dev/vfio"}

// UsableDevices returns the devices in list that can be passed through, sorted by address. The
// callback gets each other device with the reason. An IOMMU group goes to one VM as a whole, so only
// its first device is usable.
func (b pciBus) UsableDevices(list []*logv1.Device, reject func(*logv1.Device, error)) []*logv1.Device {
	list = slices.Clone(list)
	slices.SortFunc(list, func(x, y *logv1.Device) int { return strings.Compare(x.Address, y.Address) })

	var usable []*logv1.Device
	firstOfGroup := map[string]string{}
	for _, device := range list {
		group, err := b.iommuGroup(device.Address)
		if err != nil {
			reject(device, err)
			continue
		}
		if first := firstOfGroup[group]; first != "" {
			reject(device, fmt.Errorf("the device is in the same IOMMU group (%s) as %s, and a group can only be passed to one VM as a whole: "+
				"configure only one of them", group, first))
			continue
		}

		firstOfGroup[group] = device.Address
		usable = append(usable, device)
	}
	return usable
}

// iommuGroup returns a device's IOMMU group, or why the device cannot be passed through.
func (b pciBus) iommuGroup(address string) (string, error) {
	dir := filepath.Join(b.devices, address)
	if _, err := os.Stat(dir); err != nil {
		return "", fmt.Errorf("the device does not exist; 'lspci -D' lists the devices: %w", err)
	}

	driverName := "no driver"
	if driverDir, err := os.Readlink(filepath.Join(dir, "driver")); err == nil {
		driverName = filepath.Base(driverDir)
	} else if !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	if driverName != "vfio-pci" {
		return "", fmt.Errorf("the device uses %s instead of vfio-pci: run 'driverctl set-override %s vfio-pci', or change the driver at boot",
			driverName, address)
	}

	groupDir, err := os.Readlink(filepath.Join(dir, "iommu_group"))
	if err != nil {
		return "", fmt.Errorf("the device is not in an IOMMU group, so it can't be isolated: "+
			"enable the IOMMU in the firmware and with intel_iommu=on: %w", err)
	}
	group := filepath.Base(groupDir)

	groupFile := filepath.Join(b.vfioFiles, group)
	if err := unix.Access(groupFile, unix.R_OK|unix.W_OK); err != nil {
		return "", fmt.Errorf("%s: %w: allow the user of the daemon to open it", groupFile, err)
	}
	return group, nil
}

// deviceAddresses returns the addresses of an assignment's devices. A device that this host does not
// offer is an error.
func deviceAddresses(offered []*logv1.Device, assignment *logv1.Assignment) ([]string, error) {
	var addresses []string
	for _, wanted := range assignment.GetDevices() {
		isWanted := func(device *logv1.Device) bool { return device.Address == wanted.Address }
		if !slices.ContainsFunc(offered, isWanted) {
			return nil, fmt.Errorf("this host does not pass the device %.40q through to VMs: "+
				"the device is not in the daemon's configuration, or can't be used (see the daemon's log)", wanted.Address)
		}
		addresses = append(addresses, wanted.Address)
	}
	return addresses, nil
}
