package world

import (
	"cmp"
	"fmt"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
)

// Template is the memory of a guest that has booted, and has not received a spec. A start without one boots the
// VM, and the daemon creates the template in the background. Templates survive a reboot.
//
// A guest that waits for its template has not run. Possible faults:
//   - The template is deleted before or during the start (TemplateDeleted). A start that has opened it continues.
//   - The hypervisor rejects the template (TemplateStale). The same action then boots the VM.
//   - The daemon crashes (TemplateCrash). The next daemon kills the waiting guest and reports Interrupted.
type Template struct {
	Origin *logv1.Assignment // of the start that has missed it
	name   string
	used   int64
}

// TemplateStart is the state of the newest start of a VM.
type TemplateStart struct {
	Assignment *logv1.Assignment
	loading    *Template
	starter    uint64 // the daemon that started the instance
	retrying   bool   // the template was rejected, and a boot follows
}

// planTemplateStart decides whether a new instance loads a template.
func (d *Daemon) planTemplateStart(dir *Dir, a vmm.Action) {
	m := d.Machine
	w := d.Machine.w
	s := a.Assignment.GetSpec()
	dir.TemplateStart = TemplateStart{Assignment: a.Assignment, starter: d.PID}
	if !vmm.SuitsTemplate(a) {
		return
	}
	machine := fmt.Sprint(s.Vcpus, s.MemoryMiB(), len(s.GetBoot().Disks)+len(s.Volumes), len(a.Assignment.Interfaces))
	name := vmm.TemplateKey{Kernel: s.GetBoot().Kernel.GetDigest(), Initrd: s.GetBoot().Initrd.GetDigest(), Machine: []string{machine}}.Name()
	if t := m.Templates[name]; t != nil {
		dir.TemplateStart.loading = t
		t.used = w.Now
		if after, ok := w.DrawFailpoint("TemplateDeleted", m.Place(), w.Rates.TemplateFails, 0, 3*time.Second); ok {
			w.RunLater(int64(after), func() { delete(m.Templates, name) })
		}
		return
	}
	w.RunLater(chance.Uniform(m.Rand, 100*time.Millisecond, 3*time.Second), func() { d.saveTemplate(&Template{Origin: a.Assignment, name: name}) })
}

// saveTemplate stores a new template, and deletes the unused ones.
func (d *Daemon) saveTemplate(t *Template) {
	m := d.Machine
	w := d.Machine.w
	if m.Daemon != d || d.Paused || m.AsleepUntil > w.Now || m.Templates[t.name] != nil || m.crashesAt(crashpoint.TemplateSaved.Before) {
		return
	}
	defer m.crashesAt(crashpoint.TemplateSaved.After)
	m.Templates[t.name] = t
	t.used = w.Now
	w.TraceText(m, "the template "+t.name+" is saved")
	w.CountEvent("TemplateSaved")
	var all []vmm.TemplateUse
	for _, t := range SortedValues(m.Templates) {
		all = append(all, vmm.TemplateUse{Name: t.name, At: t.used})
	}
	for _, name := range vmm.UnusedTemplates(all, w.Now, cmp.Or(int64(w.Config.TemplateIdle), vmm.MaxTemplateIdle), w.MaxTemplates()) {
		delete(m.Templates, name)
		w.CountEvent("TemplateUnused")
	}
	Emit(w, TemplateSaved{m})
}

// MaxTemplates is how many templates a host keeps.
func (w *World) MaxTemplates() int { return cmp.Or(w.Config.TemplateLimit, vmm.MaxTemplates) }

// startBootLoad makes a new guest load its template.
func (g *Guest) startBootLoad() {
	m := g.Machine
	w := g.Machine.w
	g.awaitsTemplate = true
	w.TraceText(m, fmt.Sprintf("VM %s waits for its template", g.Instance))
	w.push(queued{at: w.Now + chance.Uniform(m.Rand, 50*time.Millisecond, 2*time.Second), kind: evLoaded, m: m, owner: g.pid, ref: g})
}

// finishBootLoad resumes a guest from its template, unless a fault intervenes.
func (g *Guest) finishBootLoad() {
	m := g.Machine
	w := g.Machine.w
	dir := g.Dir
	d := g.Machine.Daemon
	switch {
	case g.Dying || d == nil || d.PID != dir.TemplateStart.starter:
		return // the guest was killed, or its daemon has crashed
	case d.Paused:
		w.push(queued{at: w.Now + int64(time.Second), kind: evLoaded, m: m, owner: g.pid, ref: g})
		return
	}
	if after, dies := w.DrawFailpoint("TemplateCrash", m.Place(), w.Rates.TemplateFails, 100*time.Millisecond, 5*time.Second); dies {
		w.TraceText(m, "dies in the start from a template of "+dir.UID)
		m.StopDaemon(true)
		m.RestartDaemon(int64(after))
		return
	}
	if _, refused := w.DrawFailpoint("TemplateStale", m.Place(), w.Rates.TemplateFails, 0, 0); refused {
		d.retryColdBoot(dir)
		return
	}
	b := dir.TemplateStart.loading
	w.memories++
	dir.TemplateStart.loading = nil
	g.awaitsTemplate = false
	g.FromTemplate = true
	g.NeedsIdentity = true
	g.Memory = w.memories
	w.RunningGuests[g.Instance.UID] = append(w.RunningGuests[g.Instance.UID], g)
	w.TraceText(m, fmt.Sprintf("VM %s continues from its template", g.Instance))
	w.CountEvent("TemplateStart")
	Emit(w, GuestStarted{g})
	Emit(w, TemplateLoaded{g, b})
	_, g.ignoresShutdown = w.DrawFailpoint("Deaf", m.Place(), w.Rates.Deaf, 0, 0)
	g.scheduleBoot()
	if dir.Shim != nil {
		dir.Shim.reportStart("")
	}
	m.NotifyChange(dir)
	d.sendIdentity(g)
}

// retryColdBoot kills a guest whose template was rejected, and repeats the same action without it.
func (d *Daemon) retryColdBoot(dir *Dir) {
	m := d.Machine
	w := d.Machine.w
	o := d.actions[dir.UID]
	delete(m.Templates, dir.TemplateStart.loading.name)
	if o == nil || !o.busy || dir.Shim == nil {
		return
	}
	a := o.queue[0]
	dir.Shim.starting = 0
	dir.TemplateStart.retrying = true
	dir.KillProcesses()
	var again func()
	again = func() {
		switch {
		case m.Daemon != d:
		case !o.busy || o.queue[0].ID != a.ID:
			dir.TemplateStart.retrying = false
			m.NotifyChange(dir)
		case dir.HasProcess() || d.Paused || m.AsleepUntil > w.Now:
			w.RunLater(int64(100*time.Millisecond), again)
		default:
			dir.TemplateStart.retrying = false
			d.startVM(a, dir)
		}
	}
	w.RunLater(int64(10*time.Millisecond), again)
}

// betweenBoots reports whether retryColdBoot is about to start the VM again. The node must not see
// the gap.
func (d *Daemon) betweenBoots(dir *Dir) bool {
	return dir.TemplateStart.retrying && dir.TemplateStart.starter == d.PID && !dir.HasProcess()
}

// sendIdentity gives a guest from a template its identity as soon as it runs.
func (d *Daemon) sendIdentity(g *Guest) {
	m := d.Machine
	w := d.Machine.w
	w.RunLater(chance.Uniform(m.Rand, 100*time.Millisecond, 3*time.Second), func() {
		switch {
		case m.Daemon != d || g.Dir.Guest != g || g.Dying:
		case g.Paused || g.Suspended || d.Paused || m.AsleepUntil > w.Now:
			d.sendIdentity(g)
		default:
			g.NeedsIdentity = false
		}
	})
}

// adoptTemplateStart cleans up an earlier daemon's start from a template: it kills a waiting guest, or sends a missing
// identity.
func (d *Daemon) adoptTemplateStart(dir *Dir) {
	g := dir.Guest
	switch {
	case g == nil:
	case g.awaitsTemplate:
		dir.Reason = vocab.Interrupted
		dir.KillProcesses()
	case g.NeedsIdentity:
		d.sendIdentity(g)
	}
}
