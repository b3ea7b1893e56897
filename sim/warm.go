package sim

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
)

// savedBoot is the memory of a freshly booted guest, for warm starts. The key covers everything that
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
type savedBoot struct {
	key    string
	spec   *logv1.VMSpec // at the time of the boot
	nets   []*logv1.InterfaceConfig
	memory uint64
	used   int64
}

// freezing is a boot that is being saved.
type freezing struct {
	guest  *guest
	orders *orders
	boot   *savedBoot
}

// warmStart is the warm-start state of a VM's directory.
type warmStart struct {
	spec     *logv1.VMSpec // of the newest start
	loading  *savedBoot    // the boot that is being loaded
	fresh    *savedBoot    // the boot to save once the guest is up
	starter  uint64        // the daemon that started the instance
	retrying bool          // the saved boot was rejected, and a cold boot follows
}

const interrupted = "Interrupted"

// bootKey returns a key that is equal for starts that can share a saved boot.
func bootKey(a *logv1.Assignment) string {
	s := a.GetSpec()
	if mutant.On("BootOfAnotherSpec") {
		s = nil
	}
	key := fmt.Sprint(s.GetVcpus(), s.GetMemoryMib(), s.GetMachine())
	if image := s.GetImage(); image != nil {
		key += fmt.Sprintf(" %x", logv1.Encode(image))
	}
	for _, n := range a.GetInterfaces() {
		key += fmt.Sprintf(" %x", logv1.Encode(n))
	}
	return key
}

// planWarmStart decides whether a new instance loads a saved boot, saves one, or does neither.
func (d *Daemon) planWarmStart(dir *vmDir, a vmm.Action) {
	m, w, s := d.m, d.m.w, a.Assignment.GetSpec()
	dir.warm = warmStart{spec: s, starter: d.life}
	if !s.GetWarm() {
		delete(m.savedBoots, dir.uid)
		return
	}
	if a.Verb != vmm.Start || a.Restore != nil || a.Assignment.GetPaused() {
		return
	}
	b, key := m.savedBoots[dir.uid], bootKey(a.Assignment)
	if b != nil && b.key == key {
		if _, damaged := w.drawMishap("BootDamaged", m.asPlace(), w.mix.WarmFails, 0, 0); !damaged {
			dir.warm.loading, b.used = b, w.now
			return
		}
	}
	delete(m.savedBoots, dir.uid)
	dir.warm.fresh = &savedBoot{key: key, spec: s, nets: a.Assignment.GetInterfaces()}
}

// scheduleBootSave saves the boot of a ready guest once its agent responds. Only the daemon that
// started the guest does so.
func (g *guest) scheduleBootSave() {
	m, w, dir, b := g.m, g.m.w, g.dir, g.dir.warm.fresh
	if b == nil {
		return
	}
	var begin func()
	begin = func() {
		d := m.daemon
		if d == nil || d.life != dir.warm.starter || d.paused || m.asleepUntil > w.now || dir.guest != g || dir.warm.fresh != b {
			return
		}
		o := d.ordersOf(dir.uid)
		if o.busy {
			w.runLater(int64(100*time.Millisecond), begin)
			return
		}
		if dir.warm.fresh = nil; g.dying || g.paused || g.halted || g.sending != nil || dir.handedOver != 0 {
			return
		}
		g.pause()
		o.busy = true
		f := &freezing{g, o, b}
		d.freezing[dir.uid] = f
		w.runLater(uniformDelay(m.rand, 20*time.Millisecond, time.Second), func() { d.finishBootSave(f, "") })
	}
	w.runLater(uniformDelay(m.rand, 100*time.Millisecond, 2*time.Second), begin)
}

// finishBootSave stores a saved boot, unless err is set, and resumes the guest.
func (d *Daemon) finishBootSave(f *freezing, err string) {
	m, w, g := d.m, d.m.w, f.guest
	uid := g.dir.uid
	if m.daemon != d || d.freezing[uid] != f {
		return
	}
	if err == "" && (d.paused || m.asleepUntil > w.now) {
		w.runLater(int64(time.Second), func() { d.finishBootSave(f, err) })
		return
	}
	if err == "" && m.crashesAt(pointBooted.before) {
		return
	}
	defer m.crashesAt(pointBooted.after)
	delete(d.freezing, uid)
	f.orders.busy = false
	if g.bootSaveEnd = w.now; g.dir.guest == g && !g.dying {
		g.resume()
		m.notifyChange(g.dir)
		if err == "" {
			m.storeBoot(g, f.boot)
		}
	}
	d.scheduleAction(f.orders)
}

// storeBoot adds a saved boot, and evicts another one if there are too many.
func (m *Machine) storeBoot(g *guest, b *savedBoot) {
	w := m.w
	b.memory, b.used = g.memory, w.now
	m.savedBoots[g.dir.uid] = b
	w.traceText(m, fmt.Sprintf("the boot of VM %s is saved", g.instance))
	w.countEvent("BootSaved")
	var list []vmm.Boot
	for _, uid := range slices.Sorted(maps.Keys(m.savedBoots)) {
		list = append(list, vmm.Boot{UID: uid, Used: m.savedBoots[uid].used})
	}
	if oldest := vmm.BootToEvict(list, g.dir.uid, w.maxSavedBoots()); oldest != "" {
		delete(m.savedBoots, oldest)
		w.traceText(m, "the saved boot of VM "+oldest+" goes")
		w.countEvent("BootSpared")
	}
	Emit(w, BootSaved{m, g.dir.uid})
}

// maxSavedBoots is how many saved boots a host keeps.
func (w *World) maxSavedBoots() int { return cmp.Or(w.cfg.Boots, vmm.MostBoots) }

// startBootLoad makes a new guest load its saved boot.
func (g *guest) startBootLoad() {
	m, w := g.m, g.m.w
	g.awaitsBoot = true
	w.traceText(m, fmt.Sprintf("VM %s waits for its saved boot", g.instance))
	w.push(event{at: w.now + uniformDelay(m.rand, 50*time.Millisecond, 2*time.Second), kind: evLoaded, m: m, life: g.life, ref: g})
}

// finishBootLoad resumes a guest from its saved boot, unless a fault intervenes.
func (g *guest) finishBootLoad() {
	m, w, dir, d := g.m, g.m.w, g.dir, g.m.daemon
	switch {
	case g.dying || d == nil || d.life != dir.warm.starter:
		return // the guest was killed, or its daemon has crashed
	case d.paused:
		w.push(event{at: w.now + int64(time.Second), kind: evLoaded, m: m, life: g.life, ref: g})
		return
	}
	if after, dies := w.drawMishap("WarmCrash", m.asPlace(), w.mix.WarmFails, 100*time.Millisecond, 5*time.Second); dies {
		w.traceText(m, "dies in the warm start of "+dir.uid)
		m.stopDaemon(true)
		m.restartDaemon(int64(after))
		return
	}
	if _, refused := w.drawMishap("BootRefused", m.asPlace(), w.mix.WarmFails, 0, 0); refused {
		d.retryColdBoot(dir)
		return
	}
	b := dir.warm.loading
	dir.warm.loading, g.awaitsBoot, g.ready, g.warm, g.needsIdentity, g.memory = nil, false, true, true, true, b.memory
	w.running[g.instance.UID] = append(w.running[g.instance.UID], g)
	w.traceText(m, fmt.Sprintf("VM %s goes on from its saved boot", g.instance))
	w.countEvent("WarmStart")
	Emit(w, GuestStarted{g})
	Emit(w, WarmStarted{g, b})
	if late, ok := w.drawMishap("LateExit", m.asPlace(), w.mix.LateExit, 0, 30*time.Second); ok {
		g.exitIn(int64(late))
	}
	if dir.shim != nil {
		dir.shim.reportStart("")
	}
	m.notifyChange(dir)
	d.sendIdentity(g)
}

// retryColdBoot kills a guest whose saved boot was rejected, and repeats the same action without it.
func (d *Daemon) retryColdBoot(dir *vmDir) {
	m, w, o := d.m, d.m.w, d.work[dir.uid]
	delete(m.savedBoots, dir.uid)
	if o == nil || !o.busy || dir.shim == nil {
		return
	}
	a := o.queue[0]
	dir.shim.starting = 0
	dir.warm.retrying = true
	dir.killProcesses()
	var again func()
	again = func() {
		switch {
		case m.daemon != d:
		case !o.busy || o.queue[0].ID != a.ID:
			dir.warm.retrying = false
			m.notifyChange(dir)
		case dir.hasProcess() || d.paused || m.asleepUntil > w.now:
			w.runLater(int64(100*time.Millisecond), again)
		default:
			dir.warm.retrying = false
			d.startVM(a, dir)
		}
	}
	w.runLater(int64(10*time.Millisecond), again)
}

// betweenBoots reports whether retryColdBoot is about to start the VM again. The node must not see
// the gap.
func (d *Daemon) betweenBoots(dir *vmDir) bool {
	return dir.warm.retrying && dir.warm.starter == d.life && !dir.hasProcess()
}

// sendIdentity gives a warm-started guest its identity as soon as it runs.
func (d *Daemon) sendIdentity(g *guest) {
	m, w := d.m, d.m.w
	w.runLater(uniformDelay(m.rand, 100*time.Millisecond, 3*time.Second), func() {
		switch {
		case m.daemon != d || g.dir.guest != g || g.dying:
		case g.paused || d.paused || m.asleepUntil > w.now:
			d.sendIdentity(g)
		default:
			g.needsIdentity = false
		}
	})
}

// adoptWarm cleans up an earlier daemon's warm start: it kills a waiting guest, or sends a missing
// identity.
func (d *Daemon) adoptWarm(dir *vmDir) {
	g := dir.guest
	switch {
	case g == nil:
	case g.awaitsBoot:
		dir.reason = interrupted
		delete(d.m.savedBoots, dir.uid)
		dir.killProcesses()
	case g.needsIdentity && !mutant.On("WarmUntold"):
		d.sendIdentity(g)
	}
}
