package fault

import (
	"fmt"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/shim"
)

// ShimKill kills the shim of some VM of a machine.
type ShimKill struct{ Node, VM world.Number }

func (ShimKill) draw(d drawer) Fault { return ShimKill{d.drawNode(), d.drawVM()} }

func (f ShimKill) inject(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil {
		return false
	}
	s.Kill()
	return true
}

// ShimPause stops the shim of some VM of a machine (SIGSTOP).
type ShimPause struct {
	Node, VM world.Number
	For      time.Duration
}

func (ShimPause) draw(d drawer) Fault {
	return ShimPause{d.drawNode(), d.drawVM(), d.drawDuration()}
}

func (f ShimPause) inject(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.Paused {
		return false
	}
	s.Paused = true
	w.undoAfter(f, f.For, s.Resume)
	return true
}

const sigsegv = 11

// GuestCrash ends some VM of a machine.
type GuestCrash struct{ Node, VM world.Number }

func (GuestCrash) draw(d drawer) Fault { return GuestCrash{d.drawNode(), d.drawVM()} }

func (f GuestCrash) inject(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.Dir.Guest == nil || s.Dir.Guest.Suspended {
		return false
	}
	s.Dir.Guest.TerminateWith(shim.Status{Signal: sigsegv})
	return true
}

// GuestReboot has the guest of some VM of a machine reboot, which ends its hypervisor.
type GuestReboot struct{ Node, VM world.Number }

func (GuestReboot) draw(d drawer) Fault { return GuestReboot{d.drawNode(), d.drawVM()} }

func (f GuestReboot) inject(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.Dir.Guest == nil {
		return false
	}
	if s.Dir.Guest.Paused || s.Dir.Guest.Halted || s.Dir.Guest.Suspended {
		return false
	}

	s.Dir.Reason = vocab.Rebooted
	s.Dir.Guest.TerminateWith(shim.Status{Code: 0})
	return true
}

// GuestDiskFull pauses some VM of a machine, whose disk has no space for the guest's writes.
type GuestDiskFull struct {
	Node, VM world.Number
	For      time.Duration
	// WithMirrors lets the same writes fill the disks of the VM's mirrors. Each host notices that, and the end of
	// the shortage, only at its next measurement.
	WithMirrors bool
}

func (GuestDiskFull) draw(d drawer) Fault {
	return GuestDiskFull{d.drawNode(), d.drawVM(), d.drawDuration(), d.IntN(2) == 0}
}

func (f GuestDiskFull) inject(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.Dir.Guest == nil {
		return false
	}

	guest := s.Dir.Guest
	isRunning := guest.Ready && !guest.Dying && !guest.Paused && guest.Executes()
	isMigrating := guest.Outgoing != nil || s.Dir.HandedOver != 0
	if !isRunning || isMigrating {
		return false
	}

	guest.Pause()
	guest.DiskFull = true
	guest.Machine.NotifyChange(s.Dir)

	var filled []*world.Machine
	if f.WithMirrors {
		filled = w.fillMirrorsOf(guest)
	}

	resume := func() {
		if guest.DiskFull && s.Dir.Guest == guest {
			guest.Resume()
			guest.Machine.NotifyChange(s.Dir)
		}
	}
	w.undoAfter(f, f.For, func() {
		if len(filled) == 0 {
			resume()
			return
		}

		guest.Machine.AtNextMeasurement(resume)
		for _, m := range filled {
			m.DiskFullSince = 0
			m.AtNextMeasurement(m.ReportFacts)
		}
	})
	return true
}

// fillMirrorsOf nearly fills the disks of the other hosts with a guest's data, and returns those that had space before.
func (w *target) fillMirrorsOf(guest *world.Guest) (filled []*world.Machine) {
	for _, id := range w.Newest.VMByUID(guest.Instance.UID).GetCopyNodes() {
		if m := w.ByID(id); m != nil && !m.IsDiskFull() {
			m.DiskFullSince = w.Now
			m.AtNextMeasurement(m.ReportFacts)
			filled = append(filled, m)
		}
	}
	return filled
}

// GuestsGrow makes the guests of a machine use all their memory. Those with their bit in Modest use only their reservation.
// Other programs use OthersMiB, and the hypervisor of each guest that reserves all its memory a quarter of that.
type GuestsGrow struct {
	Node, Modest world.Number
	OthersMiB    int
}

func (GuestsGrow) draw(d drawer) Fault {
	return GuestsGrow{d.drawNode(), world.Number(d.IntN(256) & d.IntN(256)), d.IntN(1024)}
}

func (f GuestsGrow) inject(w *target) (hasGrown bool) {
	m := w.MachineAt(f.Node)
	if m == nil {
		return false
	}

	m.OthersMiB = uint64(f.OthersMiB)
	for i, guest := range slices.Clone(m.Guests) {
		wasDisplaced := guest.Dir.Guest != guest
		if wasDisplaced || !guest.Executes() {
			continue
		}

		mib := guest.BootMiB
		if f.Modest>>i&1 == 1 {
			mib = bootspec.ReservedMiB(guest.Dir.SizedBy)
		}
		if m.HasMemoryController() && bootspec.GrowthMiB(guest.Dir.SizedBy) == 0 {
			mib += m.OthersMiB / 4
		}
		guest.UseMemory(mib)
		hasGrown = true
	}
	return hasGrown
}

// GuestSick makes a guest fail all further health probes.
type GuestSick struct{ Node, VM world.Number }

func (GuestSick) draw(d drawer) Fault { return GuestSick{d.drawNode(), d.drawVM()} }

func (f GuestSick) inject(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.Dir.Guest == nil || s.Dir.Guest.Unhealthy {
		return false
	}
	s.Dir.Guest.Unhealthy = true
	s.Dir.Unhealthy = true
	return true
}

// GuestIll makes a guest fail its health probes for a while.
type GuestIll struct {
	Node, VM world.Number
	For      time.Duration
}

func (GuestIll) draw(d drawer) Fault {
	return GuestIll{d.drawNode(), d.drawVM(), d.drawDuration() / 2}
}

func (f GuestIll) inject(w *target) bool {
	s := w.someShim(f.Node, f.VM)
	if s == nil || s.Dir.Guest == nil || s.Dir.Guest.Unhealthy {
		return false
	}
	s.Dir.Guest.IllUntil = w.Now + int64(f.For)
	s.Dir.Unhealthy = true
	return true
}

// GuestBootChange makes a NixOS guest enter emergency mode, report a failed unit that may recover, or reboot
// within its hypervisor. State is a BootState. The fault hits the first such guest from a machine on.
// With Offline 1, a guest on a routed network reports its addresses as missing, in place of the unit.
type GuestBootChange struct {
	Node, State world.Number
	Offline     int
}

func (GuestBootChange) draw(d drawer) Fault {
	return GuestBootChange{d.drawNode(), world.Number(1 + d.IntN(3)), d.IntN(2)}
}

func (f GuestBootChange) inject(w *target) bool {
	count := len(w.Machines)
	first := int(f.Node) - 1 + count // not negative, even for n0
	for i := range count {
		for _, guest := range w.Machines[(first+i)%count].Guests {
			report := f.reportOf(guest, w.Now)
			if !guest.ReportBoot(report) {
				continue
			}
			if report.State == logv1.BootState_BOOT_STATE_BOOTING {
				guest.FinishBootLater()
			}
			if report.State == logv1.BootState_BOOT_STATE_BOOTED {
				guest.MayRecoverLater()
			}
			return true
		}
	}
	return false
}

// reportOf returns what a guest reports after the fault.
func (f GuestBootChange) reportOf(guest *world.Guest, now int64) *logv1.BootReport {
	report := &logv1.BootReport{State: logv1.BootState(f.State)}
	if report.State == logv1.BootState_BOOT_STATE_BOOTING {
		return report
	}

	for _, nic := range guest.Nets {
		address, _, hasAddress := strings.Cut(nic.Address, "/")
		if f.Offline == 1 && hasAddress && nic.Bridge == "" {
			report.MissingAddresses = append(report.MissingAddresses, address)
		}
	}
	if len(report.MissingAddresses) == 0 {
		report.FailedUnits = []string{fmt.Sprintf("u%d.service", now)}
	}
	return report
}

// someShim returns the n-th running shim of a machine, modulo their number, or nil.
func (w *target) someShim(node, n world.Number) *world.Shim {
	live := w.shimsOn(node)
	if len(live) == 0 {
		return nil
	}
	return live[int(n)%len(live)]
}

// numberOfShim returns the number by which someShim finds the shim of a VM, and reports whether the machine has one.
func (w *target) numberOfShim(node world.Number, uid string) (world.Number, bool) {
	i := slices.IndexFunc(w.shimsOn(node), func(s *world.Shim) bool { return s.Dir.UID == uid })
	return world.Number(i), i >= 0
}

// shimsOn returns the running shims of a machine, in the order of their uids.
func (w *target) shimsOn(node world.Number) []*world.Shim {
	m := w.MachineAt(node)
	if m == nil {
		return nil
	}

	var live []*world.Shim
	m.Dirs.Scan(func(_ string, d *world.Dir) bool {
		if d.Shim != nil {
			live = append(live, d.Shim)
		}
		return true
	})
	return live
}
