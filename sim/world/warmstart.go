package world

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/chance"
	"github.com/blixard/blixard/sim/crashpoint"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
)

// SavedBoot is the memory of a freshly booted guest, for warm starts. The key covers everything that
// the memory depends on. Only a start with the same key resumes from it, and the guest then receives
// its identity. A saved boot is lost at a reboot of the host, and removed with the VM's directory. A
// host keeps a limited number (vmm.SparedBoot), which some worlds lower because they have few such
// VMs.
//
// During the save, the guest is paused and its actions wait, but a stop cancels the save. If the
// daemon crashes, the guest stays paused until the next daemon notices.
//
// A guest that waits for its saved boot has not run. Possible faults:
//   - The file is damaged (BootDamaged) or rejected by the hypervisor (BootRefused). The same action
//     then boots the VM normally.
//   - The daemon crashes (WarmCrash). The next daemon kills the waiting guest and reports
//     Interrupted, and the VM boots normally.
type SavedBoot struct {
	key    string
	Spec   *logv1.VMSpec // at the time of the boot
	Nets   []*logv1.InterfaceConfig
	memory uint64
	used   int64
}

// bootSave is a boot that is being saved.
type bootSave struct {
	guest   *Guest
	actions *actionQueue
	boot    *SavedBoot
}

// WarmStart is the warm-start state of a VM's directory.
type WarmStart struct {
	Spec     *logv1.VMSpec // of the newest start
	loading  *SavedBoot    // the boot that is being loaded
	fresh    *SavedBoot    // the boot to save once the guest is up
	starter  uint64        // the daemon that started the instance
	retrying bool          // the saved boot was rejected, and a cold boot follows
}

// ReasonInterrupted is the exit reason of a warm start whose daemon has crashed.
const ReasonInterrupted = "Interrupted"

// bootKey returns a key that is equal for starts that can share a saved boot.
func bootKey(a *logv1.Assignment) string {
	key := fmt.Sprint(a.GetSpecGeneration())
	if mutant.On("BootOfAnotherSpec") {
		key = ""
	}
	for _, n := range a.GetInterfaces() {
		key += fmt.Sprintf(" %x", logv1.Encode(n))
	}
	return key
}

// planWarmStart decides whether a new instance loads a saved boot, saves one, or does neither.
func (d *Daemon) planWarmStart(dir *Dir, a vmm.Action) {
	m, w, s := d.Machine, d.Machine.w, a.Assignment.GetSpec()
	dir.WarmStart = WarmStart{Spec: s, starter: d.PID}
	if !s.GetWarm() {
		delete(m.SavedBoots, dir.UID)
		return
	}
	if a.Verb != vmm.Start || a.Restore != nil || a.Assignment.GetPaused() {
		return
	}
	b, key := m.SavedBoots[dir.UID], bootKey(a.Assignment)
	if b != nil && b.key == key {
		if _, damaged := w.DrawFailpoint("BootDamaged", m.Place(), w.Rates.WarmFails, 0, 0); !damaged {
			dir.WarmStart.loading, b.used = b, w.Now
			return
		}
	}
	delete(m.SavedBoots, dir.UID)
	dir.WarmStart.fresh = &SavedBoot{key: key, Spec: s, Nets: a.Assignment.GetInterfaces()}
}

// scheduleBootSave saves the boot of a ready guest once its agent responds. Only the daemon that
// started the guest does so.
func (g *Guest) scheduleBootSave() {
	m, w, dir, b := g.Machine, g.Machine.w, g.Dir, g.Dir.WarmStart.fresh
	if b == nil {
		return
	}
	var begin func()
	begin = func() {
		d := m.Daemon
		if d == nil || d.PID != dir.WarmStart.starter || d.Paused || m.AsleepUntil > w.Now || dir.Guest != g || dir.WarmStart.fresh != b {
			return
		}
		o := d.queueOf(dir.UID)
		if o.busy {
			w.RunLater(int64(100*time.Millisecond), begin)
			return
		}
		if dir.WarmStart.fresh = nil; g.Dying || g.Paused || g.Halted || g.Outgoing != nil || dir.HandedOver != 0 {
			return
		}
		g.Pause()
		o.busy = true
		f := &bootSave{g, o, b}
		d.bootSaves[dir.UID] = f
		w.RunLater(chance.Uniform(m.Rand, 20*time.Millisecond, time.Second), func() { d.finishBootSave(f, "") })
	}
	w.RunLater(chance.Uniform(m.Rand, 100*time.Millisecond, 2*time.Second), begin)
}

// finishBootSave stores a saved boot, unless err is set, and resumes the guest.
func (d *Daemon) finishBootSave(f *bootSave, err string) {
	m, w, g := d.Machine, d.Machine.w, f.guest
	uid := g.Dir.UID
	if m.Daemon != d || d.bootSaves[uid] != f {
		return
	}
	if err == "" && (d.Paused || m.AsleepUntil > w.Now) {
		w.RunLater(int64(time.Second), func() { d.finishBootSave(f, err) })
		return
	}
	if err == "" && m.crashesAt(crashpoint.BootSaved.Before) {
		return
	}
	defer m.crashesAt(crashpoint.BootSaved.After)
	delete(d.bootSaves, uid)
	f.actions.busy = false
	if g.bootSaveEnd = w.Now; g.Dir.Guest == g && !g.Dying {
		g.Resume()
		m.NotifyChange(g.Dir)
		if err == "" {
			m.storeBoot(g, f.boot)
		}
	}
	d.scheduleAction(f.actions)
}

// storeBoot adds a saved boot, and evicts another one if there are too many.
func (m *Machine) storeBoot(g *Guest, b *SavedBoot) {
	w := m.w
	b.memory, b.used = g.Memory, w.Now
	m.SavedBoots[g.Dir.UID] = b
	w.TraceText(m, fmt.Sprintf("the boot of VM %s is saved", g.Instance))
	w.CountEvent("BootSaved")
	var list []vmm.Boot
	for _, uid := range slices.Sorted(maps.Keys(m.SavedBoots)) {
		list = append(list, vmm.Boot{UID: uid, Used: m.SavedBoots[uid].used})
	}
	if oldest := vmm.BootToEvict(list, g.Dir.UID, w.MaxSavedBoots()); oldest != "" {
		delete(m.SavedBoots, oldest)
		w.TraceText(m, "the saved boot of VM "+oldest+" goes")
		w.CountEvent("BootEvicted")
	}
	Emit(w, BootSaved{m, g.Dir.UID})
}

// MaxSavedBoots is how many saved boots a host keeps.
func (w *World) MaxSavedBoots() int { return cmp.Or(w.Config.SavedBoots, vmm.MostBoots) }

// startBootLoad makes a new guest load its saved boot.
func (g *Guest) startBootLoad() {
	m, w := g.Machine, g.Machine.w
	g.awaitsBoot = true
	w.TraceText(m, fmt.Sprintf("VM %s waits for its saved boot", g.Instance))
	w.push(queued{at: w.Now + chance.Uniform(m.Rand, 50*time.Millisecond, 2*time.Second), kind: evLoaded, m: m, owner: g.pid, ref: g})
}

// finishBootLoad resumes a guest from its saved boot, unless a fault intervenes.
func (g *Guest) finishBootLoad() {
	m, w, dir, d := g.Machine, g.Machine.w, g.Dir, g.Machine.Daemon
	switch {
	case g.Dying || d == nil || d.PID != dir.WarmStart.starter:
		return // the guest was killed, or its daemon has crashed
	case d.Paused:
		w.push(queued{at: w.Now + int64(time.Second), kind: evLoaded, m: m, owner: g.pid, ref: g})
		return
	}
	if after, dies := w.DrawFailpoint("WarmCrash", m.Place(), w.Rates.WarmFails, 100*time.Millisecond, 5*time.Second); dies {
		w.TraceText(m, "dies in the warm start of "+dir.UID)
		m.StopDaemon(true)
		m.RestartDaemon(int64(after))
		return
	}
	if _, refused := w.DrawFailpoint("BootRefused", m.Place(), w.Rates.WarmFails, 0, 0); refused {
		d.retryColdBoot(dir)
		return
	}
	b := dir.WarmStart.loading
	dir.WarmStart.loading, g.awaitsBoot, g.Ready, g.WarmStarted, g.NeedsIdentity, g.Memory = nil, false, true, true, true, b.memory
	w.RunningGuests[g.Instance.UID] = append(w.RunningGuests[g.Instance.UID], g)
	w.TraceText(m, fmt.Sprintf("VM %s continues from its saved boot", g.Instance))
	w.CountEvent("WarmStart")
	Emit(w, GuestStarted{g})
	Emit(w, WarmStarted{g, b})
	if late, ok := w.DrawFailpoint("LateExit", m.Place(), w.Rates.LateExit, 0, 30*time.Second); ok {
		g.exitIn(int64(late))
	}
	if dir.Shim != nil {
		dir.Shim.reportStart("")
	}
	m.NotifyChange(dir)
	d.sendIdentity(g)
}

// retryColdBoot kills a guest whose saved boot was rejected, and repeats the same action without it.
func (d *Daemon) retryColdBoot(dir *Dir) {
	m, w, o := d.Machine, d.Machine.w, d.actions[dir.UID]
	delete(m.SavedBoots, dir.UID)
	if o == nil || !o.busy || dir.Shim == nil {
		return
	}
	a := o.queue[0]
	dir.Shim.starting = 0
	dir.WarmStart.retrying = true
	dir.KillProcesses()
	var again func()
	again = func() {
		switch {
		case m.Daemon != d:
		case !o.busy || o.queue[0].ID != a.ID:
			dir.WarmStart.retrying = false
			m.NotifyChange(dir)
		case dir.HasProcess() || d.Paused || m.AsleepUntil > w.Now:
			w.RunLater(int64(100*time.Millisecond), again)
		default:
			dir.WarmStart.retrying = false
			d.startVM(a, dir)
		}
	}
	w.RunLater(int64(10*time.Millisecond), again)
}

// betweenBoots reports whether retryColdBoot is about to start the VM again. The node must not see
// the gap.
func (d *Daemon) betweenBoots(dir *Dir) bool {
	return dir.WarmStart.retrying && dir.WarmStart.starter == d.PID && !dir.HasProcess()
}

// sendIdentity gives a warm-started guest its identity as soon as it runs.
func (d *Daemon) sendIdentity(g *Guest) {
	m, w := d.Machine, d.Machine.w
	w.RunLater(chance.Uniform(m.Rand, 100*time.Millisecond, 3*time.Second), func() {
		switch {
		case m.Daemon != d || g.Dir.Guest != g || g.Dying:
		case g.Paused || d.Paused || m.AsleepUntil > w.Now:
			d.sendIdentity(g)
		default:
			g.NeedsIdentity = false
		}
	})
}

// adoptWarmStart cleans up an earlier daemon's warm start: it kills a waiting guest, or sends a missing
// identity.
func (d *Daemon) adoptWarmStart(dir *Dir) {
	g := dir.Guest
	switch {
	case g == nil:
	case g.awaitsBoot:
		dir.Reason = ReasonInterrupted
		delete(d.Machine.SavedBoots, dir.UID)
		dir.KillProcesses()
	case g.NeedsIdentity && !mutant.On("WarmIdentityNotSent"):
		d.sendIdentity(g)
	}
}
