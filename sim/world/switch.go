package world

import (
	"fmt"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
)

// A switch has three steps, and any fault may come between them: the host records it, the guest activates the system,
// and the host gets the answer. The last two need a daemon and a guest that runs.

// guestSwitch is the state of a NixOS guest's switches.
type guestSwitch struct {
	// Activated has the runners that the guest has activated since its boot, the newest last.
	Activated []string
	// Switching is as in vmm.Report.
	Switching bool
}

// System returns the runner whose system the guest runs, or "".
func (g *Guest) System() string {
	if len(g.Activated) == 0 {
		return g.Runner
	}
	return g.Activated[len(g.Activated)-1]
}

// AllowSwitches makes a flake with a configuration share the store of its host. Two such flakes can switch if they have the same kernel.
func AllowSwitches(flake *blixardv1.Flake, kernel string) {
	flake.Config.SharesStore = true
	flake.Config.Activation = &blixardv1.MicrovmActivation{Program: flake.StorePath + "-switch", Kernel: kernel}
}

// switchVM executes a Switch.
func (d *Daemon) switchVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	guest := dir.liveGuest(a.Instance)
	switch {
	case guest == nil || dir.SpecGeneration == a.Assignment.SpecGeneration:
	case !m.hasBuilt(dir, a.Assignment):
		if dir.Nix.Generation != a.Assignment.SpecGeneration || !dir.isBuildWiped {
			m.w.FailRun("a switch follows its build", "%s: %v lacks the runner of spec %d", m.Name, a.Instance, a.Assignment.SpecGeneration)
		}
		dir.SwitchError = "the host has no system that the guest can activate"
		m.NotifyChange(dir)
	default:
		guest.recordSwitch(a.Assignment)
	}
	d.finishAction(a.Instance.UID, a.ID, "")
}

func (g *Guest) recordSwitch(a *logv1.Assignment) {
	m := g.Machine
	dir := g.Dir
	runner := dir.Nix.ForGeneration(a.SpecGeneration)
	dir.SpecGeneration = a.SpecGeneration
	dir.Nix = dir.Nix.WithActivated(runner)
	m.saveRecord(dir)
	m.Nix.SetRoots(dir.UID, dir.Nix.Paths()...)
	g.Switching = true
	g.expectBootReport()
	m.NotifyChange(dir)

	g.whenReachable(func() {
		if _, fails := m.w.DrawFailpoint("SwitchFails", m.Place(), m.w.Rates.SwitchFails, 0, 0); fails {
			dir.SwitchError = "the guest runs " + g.System()
			m.NotifyChange(dir)
			return
		}

		g.Activated = append(g.Activated, runner)
		g.Spec = a.Spec
		g.Unhealthy = false // its services have restarted
		m.w.TraceText(m, fmt.Sprintf("VM %s has switched to spec %d", g.Instance, a.SpecGeneration))
		m.w.CountEvent("Switched")
		Emit(m.w, GuestSwitched{g})
		g.whenReachable(func() {
			g.Switching = false
			if g.Boot.State == logv1.BootState_BOOT_STATE_BOOTING {
				g.FinishBootLater()
			}
			m.NotifyChange(dir)
		})
	})
}

// whenReachable calls do after some seconds, once a daemon can talk to the guest. The call is dropped if the guest ends first.
func (g *Guest) whenReachable(do func()) {
	m := g.Machine
	m.w.RunLater(chance.Uniform(m.Rand, 100*time.Millisecond, 5*time.Second), func() {
		hasDaemon := m.Daemon != nil && !m.Daemon.Paused
		switch {
		case !m.On || !g.isAlive():
		case hasDaemon && !g.Paused && g.Executes():
			do()
		default:
			g.whenReachable(do)
		}
	})
}
