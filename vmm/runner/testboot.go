package runner

import (
	"context"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/shim"
)

// BootKernel boots a kernel under QEMU, with an initrd whose agent powers off at once, and returns the
// output of the console. The host is nil on a node that runs no VMs: the guest is then emulated.
func BootKernel(ctx context.Context, h *Host, kernel, initrd []byte) (string, error) {
	m := testMachine(h)
	return m.TestBoot(ctx, testUser(h, m.Program), kernel, initrd)
}

func testUser(h *Host, program string) *shim.User {
	if h == nil || h.users == nil {
		return nil
	}
	return h.withAccess(h.users.Last(), program, false)
}

func testMachine(h *Host) qemu.Machine {
	if h != nil {
		if q, ok := h.installed(blixardv1.Hypervisor_HYPERVISOR_QEMU).driver.(*qemu.Driver); ok {
			return q.Machine()
		}
	}
	khz, _ := tsc.KHz() // without it, the guest measures the frequency
	return qemu.Machine{Program: "qemu-system-x86_64", TSCKHz: khz}
}
