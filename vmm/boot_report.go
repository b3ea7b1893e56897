package vmm

import (
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// bootOverdueAfter is how long a guest may report that it boots, before its status says that the boot is overdue.
const bootOverdueAfter = 300 * second

// describeBoot returns the status of a VM whose hypervisor runs. A report never causes an action, because
// an emergency shell must stay available for repairs.
func describeBoot(r *logv1.BootReport) (reason vocab.VMReason, message string) {
	problems := ""
	if len(r.GetFailedUnits()) > 0 {
		problems = "; failed units: " + strings.Join(r.FailedUnits, ", ")
	}
	if len(r.GetMissingAddresses()) > 0 {
		problems += "; missing addresses: " + strings.Join(r.MissingAddresses, ", ")
	}

	switch {
	case r.GetState() == logv1.BootState_BOOT_STATE_BOOTING:
		return vocab.Booting, "the guest has not reached its default target yet, or watches its units after a boot or a switch"
	case r.GetState() == logv1.BootState_BOOT_STATE_FAILED:
		return vocab.BootFailed, "the guest is in emergency mode, or can't reach its default target" + problems
	case problems != "":
		return vocab.Degraded, "the guest has booted" + problems
	}
	return vocab.Running, ""
}

func (u *Unit) isBooting() bool { return u.Seen.Boot.GetState() == logv1.BootState_BOOT_STATE_BOOTING }

// isBootOverdue reports whether the guest has been booting for bootOverdueAfter. It notes when a boot begins.
func (u *Unit) isBootOverdue(now int64) bool {
	if !u.isBooting() {
		u.bootingSince = 0
		return false
	}

	if u.bootingSince == 0 {
		u.bootingSince = now
	}
	return !u.waitsUntil(now, u.bootingSince+bootOverdueAfter)
}
