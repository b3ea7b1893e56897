package microvm

import (
	"errors"
	"fmt"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The interfaces on the cluster's networks are added when a runner starts, after those of its own configuration.
// So one build serves every host and every address. The guest configures them by DHCP.

// interfaceArgs returns the arguments that add interfaces to a runner with QEMU. For the other hypervisors,
// adaptScript adds them.
func interfaceArgs(dir driver.Dir, runner string, nics []network.NIC) ([]string, error) {
	if len(nics) == 0 {
		return nil, nil
	}

	if HypervisorOf(runner) != blixardv1.Hypervisor_HYPERVISOR_QEMU {
		isRootless := slices.ContainsFunc(nics, func(nic network.NIC) bool { return nic.Socket != "" })
		if isRootless {
			return nil, errors.New("without root, only QEMU can join a network: use --network none")
		}
		return nil, nil
	}

	if !nix.TakesArgs(runner) {
		return nil, errors.New("this runner accepts no arguments, so it can't join a network: " +
			"use the VM's NixOS configuration instead of its runner, or --network none")
	}
	return qemuInterfaceArgs(dir, runner, nics)
}

// qemuInterfaceArgs returns QEMU's arguments for the interfaces, and links the sockets of those without a tap.
func qemuInterfaceArgs(dir driver.Dir, runner string, nics []network.NIC) ([]string, error) {
	var args []string
	for i, nic := range nics {
		if nic.Socket != "" {
			nic.Socket = driver.NetworkSocket(i) // in the working directory
			if err := hostfs.RemoveStale(dir.Run, nic.Socket); err != nil {
				return nil, fmt.Errorf("remove the previous socket of an interface: %w", err)
			}
			if err := linkSocket(dir, nic.Socket, nic.Socket); err != nil {
				return nil, err
			}
		}
		args = append(args, qemu.InterfaceArgs(nix.UsesPCI(runner), interfaceID(i), nic)...)
	}
	return args, nil
}

func interfaceID(index int) string { return fmt.Sprintf("blixard%d", index) }
