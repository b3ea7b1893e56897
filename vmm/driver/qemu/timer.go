package qemu

import (
	"context"
	"os"
	"path/filepath"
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
	monitor *Monitor
	until   time.Time // end of the checks; zero disables them
	stuck   bool      // result of the previous check
}

// armIfBooting enables the checks if the first state of an emulated guest is running. A restored or
// migrated guest does not boot.
func (b *bootWatch) armIfBooting(first driver.State) {
	if b.monitor.kvm || first != driver.Running {
		return
	}
	b.until = bootDeadline(b.monitor.dir)
}

// bootWindow is how long a guest may be booting.
const bootWindow = time.Minute

// bootDeadline returns the time until which a guest may be booting, or zero if that is unknown. QEMU has created its
// socket when it started.
func bootDeadline(dir driver.Dir) time.Time {
	info, err := os.Stat(filepath.Join(dir.Run, driver.QMPSocket))
	if err != nil {
		return time.Time{}
	}

	started := info.ModTime()
	if started.After(time.Now()) { // the host's clock was set back
		return time.Time{}
	}
	return started.Add(bootWindow)
}

// resetIfStuck resets the guest if this check and the previous one found it without a timer.
func (b *bootWatch) resetIfStuck(ctx context.Context, c *qmp.Client) {
	if !time.Now().Before(b.until) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()

	wasStuck := b.stuck
	b.stuck = isTimerDisabled(ctx, c)
	stuckTwice := wasStuck && b.stuck
	if !stuckTwice {
		return
	}

	b.stuck = false
	log := b.monitor.log.With("dir", b.monitor.dir.State)
	if err := c.Reset(ctx); err != nil {
		log.Warn("failed to reset a guest whose kernel has no timer", "err", err)
		return
	}
	log.Warn("reset a guest: its kernel had turned off its only timer, because this host was too busy while the kernel calibrated it")
}

// Parts of the human monitor's output for a CPU whose timer a failed calibration has disabled.
const (
	timerMasked      = "LVTT\t 0x000300ec"
	calibrationCount = " initial_count = 268435455 "
	cpuHalted        = " HLT=1"
)

// isTimerDisabled reports whether the guest's first CPU is halted, with its APIC timer masked as a
// failed calibration leaves it.
func isTimerDisabled(ctx context.Context, c *qmp.Client) bool {
	// Other machines have a second timer.
	if !machineHas(ctx, c, "type", "microvm-machine") || !machineHas(ctx, c, "pit", "off") {
		return false
	}

	apic, err := c.Monitor(ctx, "info lapic")
	if err != nil {
		return false
	}
	calibrationFailed := strings.Contains(apic, timerMasked) && strings.Contains(apic, calibrationCount)
	if !calibrationFailed {
		return false
	}

	registers, err := c.Monitor(ctx, "info registers")
	return err == nil && strings.Contains(registers, cpuHalted)
}

// machineHas reports whether a property of QEMU's machine can be read, and has the value want.
func machineHas(ctx context.Context, c *qmp.Client, property, want string) bool {
	var value string
	err := c.Get(ctx, "/machine", property, &value)
	return err == nil && value == want
}
