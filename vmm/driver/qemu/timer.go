package qemu

import (
	"context"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
)

// bootWatch resets an emulated guest that hangs at boot without a timer.
//
// The only timer of a microvm is the local APIC's, which Linux calibrates for 0.1 s. If the guest
// gets no CPU during that time, Linux disables the timer as "too slow" (calibrate_APIC_clock in
// arch/x86/kernel/apic/apic.c). Every sleep in the guest then hangs. No option of Linux or QEMU
// prevents this, but another boot helps.
//
// So a guest is reset if two consecutive checks in its first minute find that state. At most its
// first programs have run, and for them the reset is like a power loss.
type bootWatch struct {
	s     *Session
	until time.Time // end of the checks; zero disables them
	stuck bool      // result of the previous check
}

// armIfBooting enables the checks if the first state of an emulated guest is running. A restored or
// migrated guest does not boot.
func (b *bootWatch) armIfBooting(first driver.State) {
	if b.s.kvm || first != driver.Running {
		return
	}
	b.until = b.s.dir.BootDeadline(driver.QMPSocket)
}

// resetIfStuck resets the guest if this check and the previous one found it without a timer.
func (b *bootWatch) resetIfStuck(ctx context.Context, c *qmp.Client) {
	if !time.Now().Before(b.until) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	was := b.stuck
	b.stuck = isTimerDisabled(ctx, c)
	if !b.stuck || !was {
		return
	}
	b.stuck = false
	if err := c.Reset(ctx); err != nil {
		b.s.log.Warn("failed to reset a guest whose kernel has no timer", "dir", b.s.dir.State, "err", err)
		return
	}
	b.s.log.Warn("reset a guest: its kernel had turned off its only timer, because this host was too busy while the kernel calibrated it", "dir", b.s.dir.State)
}

// isTimerDisabled reports whether the guest's first CPU is halted, with its APIC timer masked as a
// failed calibration leaves it.
func isTimerDisabled(ctx context.Context, c *qmp.Client) bool {
	for property, want := range map[string]string{"type": "microvm-machine", "pit": "off"} {
		var is string
		if err := c.Get(ctx, "/machine", property, &is); err != nil || is != want {
			return false
		}
	}
	apic, err := c.Monitor(ctx, "info lapic")
	if err != nil || !strings.Contains(apic, "LVTT\t 0x000300ec") || !strings.Contains(apic, " initial_count = 268435455 ") {
		return false
	}
	cpu, err := c.Monitor(ctx, "info registers")
	return err == nil && strings.Contains(cpu, " HLT=1")
}
