package executor

import (
	"context"
	"os"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/shim"
)

// BootKernel boots a kernel under QEMU, with an initrd whose agent powers off at once, and returns the
// output of the console. The host is nil on a node that runs no VMs: the guest is then emulated.
func (h *Host) BootKernel(ctx context.Context, kernel, initrd *os.File) (string, error) {
	machine := h.testMachine()
	return machine.TestBoot(ctx, h.testUser(machine.Program), kernel, initrd)
}

func (h *Host) testUser(program string) *shim.User {
	if h == nil || h.users == nil {
		return nil
	}
	return h.withAccess(h.users.Last(), program, withoutTaps)
}

// testMachine returns the machine of this host's QEMU, or an emulated one. The receiver may be nil.
func (h *Host) testMachine() qemu.Machine {
	if h != nil {
		if drv, ok := h.installed(blixardv1.Hypervisor_HYPERVISOR_QEMU).driver.(*qemu.Driver); ok {
			return drv.Machine()
		}
	}

	khz, _ := tsc.KHz() // without it, the guest measures the frequency
	return qemu.Machine{Program: "qemu-system-x86_64", TSCKHz: khz}
}
