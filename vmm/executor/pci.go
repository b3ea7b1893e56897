package executor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// deviceCheckInterval is how often the configured PCI devices are checked.
const deviceCheckInterval = 5 * time.Second

// watchDevices reports when the host begins or ceases to use a PCI device. A check may wait for a device, so it holds no lock of the host.
func (h *Host) watchDevices() {
	if len(h.cfg.Devices) == 0 {
		return
	}
	h.runEvery(deviceCheckInterval, func() {
		reasons := h.pci.Unusable(addressesOf(h.cfg.Devices))
		h.updateFacts(func(facts *logv1.HostFacts) { h.recordDevices(facts, reasons) })
	})
}

// recordDevices lists the configured devices in facts, and logs each new reason why one is unusable. reasons are by address.
func (h *Host) recordDevices(facts *logv1.HostFacts, reasons map[string]error) {
	known := facts.UnusableDevices
	facts.Devices = nil
	facts.UnusableDevices = nil

	byAddress := func(x, y *logv1.Device) int { return strings.Compare(x.Address, y.Address) }
	for _, device := range slices.SortedFunc(slices.Values(h.cfg.Devices), byAddress) {
		why := reasons[device.Address]
		if why == nil {
			facts.Devices = append(facts.Devices, device)
			continue
		}

		unusable := &logv1.UnusableDevice{Device: device, Why: why.Error()}
		facts.UnusableDevices = append(facts.UnusableDevices, unusable)
		if !slices.ContainsFunc(known, func(old *logv1.UnusableDevice) bool { return proto.Equal(old, unusable) }) {
			h.cfg.Log.Warn("a device can't be passed through to VMs", "kind", device.Kind, "address", device.Address, "why", why)
		}
	}
}

func addressesOf(devices []*logv1.Device) (addresses []string) {
	for _, device := range devices {
		addresses = append(addresses, device.Address)
	}
	return addresses
}

// takeDevices takes the PCI devices of an assignment from the host, and lets the user of a command open them.
func (h *Host) takeDevices(assignment *logv1.Assignment, command *driver.Command) error {
	addresses := addressesOf(assignment.GetDevices())
	if err := checkRunnerDevices(assignment, addresses); err != nil {
		return err
	}
	if len(addresses) == 0 {
		return nil
	}

	offered := addressesOf(h.cfg.Devices)
	for _, address := range addresses {
		if !slices.Contains(offered, address) {
			return fmt.Errorf("this host does not offer the device %.40q to VMs: add it to the daemon's settings (serve --device)", address)
		}
	}
	if err := checkMemoryLock(assignment.GetSpec().MemoryMiB()); err != nil {
		return err
	}

	files, err := h.pci.Take(addresses)
	if err != nil {
		return err
	}
	for _, file := range files {
		if command.User != nil && shimproc.Denies(file, command.User, unix.R_OK|unix.W_OK) {
			command.User.Devices = append(command.User.Devices, file)
		}
	}
	return nil
}

// checkRunnerDevices refuses a runner of microvm.nix that uses other PCI devices than those which the cluster has reserved.
func checkRunnerDevices(assignment *logv1.Assignment, reserved []string) error {
	if !isNixSpec(assignment.GetSpec()) {
		return nil
	}
	list, err := nix.Fact(assignment.GetRunner().GetStorePath(), "pci-devices")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	for _, address := range strings.Fields(list) {
		if !slices.Contains(reserved, address) {
			return fmt.Errorf("the runner uses the PCI device %.40q, which the cluster has not reserved, because a package does not declare its devices: "+
				"use the VM's NixOS configuration instead of its runner", address)
		}
	}
	return nil
}

// checkMemoryLock returns an error if a hypervisor can't lock the memory of its guest, which DMA requires. The shim raises the
// limit as far as it may.
func checkMemoryLock(memoryMiB uint64) error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit); err != nil {
		return os.NewSyscallError("getrlimit", err)
	}

	limitMiB := limit.Max >> 20
	if os.Geteuid() == 0 || limitMiB > memoryMiB {
		return nil
	}
	return fmt.Errorf("a PCI device locks all %d MiB of the VM's memory, and the daemon may lock only %d MiB: "+
		"raise its hard limit (memlock in limits.conf, or LimitMEMLOCK of user@.service), or run it as root", memoryMiB, limitMiB)
}
