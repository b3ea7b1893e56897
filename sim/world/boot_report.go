package world

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// guestBoot is the boot of a NixOS guest. Both reports are nil for other guests.
type guestBoot struct {
	// Boot is what the guest has reported last. The value moves with the guest's memory.
	Boot *logv1.BootReport
	// recordedBoot is what the present host has: from the console, or from the assignment of a takeover.
	recordedBoot *logv1.BootReport
}

// expectBootReport gives a new NixOS guest the state that a host assumes before the first report.
func (g *Guest) expectBootReport() {
	if g.Runner != "" {
		g.Boot = &logv1.BootReport{State: logv1.BootState_BOOT_STATE_BOOTING}
		g.recordedBoot = g.Boot
		Emit(g.Machine.w, BootReported{g})
	}
}

// FinishBootLater has the guest reach its default target within 20 s, unless it reports something else
// first. A guest that is paused, suspended or moved at that time hangs in its boot.
func (g *Guest) FinishBootLater() {
	booting := g.Boot
	if booting == nil {
		return
	}

	after := int64(chance.Scramble(g.Memory) % uint64(20*time.Second))
	g.Machine.w.RunLater(after, func() {
		if g.Boot == booting {
			g.ReportBoot(&logv1.BootReport{State: logv1.BootState_BOOT_STATE_BOOTED})
		}
	})
}

// MayRecoverLater has every second guest lose its failed units and get its addresses, in the time and under the conditions of a boot.
func (g *Guest) MayRecoverLater() {
	if chance.Scramble(g.Memory)%2 == 0 {
		g.FinishBootLater()
	}
}

// ReportBoot has a NixOS guest write a report to its console, and reports whether the guest runs and can do that.
func (g *Guest) ReportBoot(r *logv1.BootReport) bool {
	isNixOS := g.Boot != nil
	exists := g.Machine.On && g.isAlive()
	isRunning := g.Ready && !g.Paused && g.Executes()
	isWatchOff := g.Switching && r.State == logv1.BootState_BOOT_STATE_BOOTED
	if !isNixOS || !exists || !isRunning || isWatchOff {
		return false
	}

	g.Boot = r
	g.recordedBoot = r
	Emit(g.Machine.w, BootReported{g})
	g.Machine.NotifyChange(g.Dir)
	return true
}
