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
	w := m.w
	dir.TemplateStart = TemplateStart{Assignment: a.Assignment, starter: d.PID}
	if !vmm.SuitsTemplate(a) {
		return
	}

	name := templateName(a.Assignment)
	template := m.Templates[name]
	if template == nil { // this instance boots, and a later one finds the template
		after := chance.Uniform(m.Rand, 100*time.Millisecond, 3*time.Second)
		w.RunLater(after, func() { d.saveTemplate(&Template{Origin: a.Assignment, name: name}) })
		return
	}

	dir.TemplateStart.loading = template
	template.used = w.Now
	if after, ok := w.DrawFailpoint("TemplateDeleted", m.Place(), w.Rates.TemplateFails, 0, 3*time.Second); ok {
		w.RunLater(int64(after), func() { delete(m.Templates, name) })
	}
}

// templateName returns a name that VMs with the same kernel, initrd and virtual hardware share.
func templateName(assignment *logv1.Assignment) string {
	spec := assignment.GetSpec()
	boot := spec.GetBoot()
	disks := len(boot.Disks) + len(spec.Volumes)
	hardware := fmt.Sprint(spec.Vcpus, spec.MemoryMiB(), disks, len(assignment.Interfaces))

	key := vmm.TemplateKey{
		Kernel:     boot.Kernel.GetDigest(),
		Initrd:     boot.Initrd.GetDigest(),
		Machine:    []string{hardware},
		OfProjects: assignment.Project != "",
	}
	return key.Name()
}

// saveTemplate stores a new template, and deletes the unused ones.
func (d *Daemon) saveTemplate(template *Template) {
	m := d.Machine
	w := m.w
	if m.Daemon != d || d.standsStill() {
		return
	}
	if m.Templates[template.name] != nil { // another start was faster
		return
	}

	if m.crashesAt(crashpoint.TemplateSaved.Before) {
		return
	}
	defer m.crashesAt(crashpoint.TemplateSaved.After)

	m.Templates[template.name] = template
	template.used = w.Now
	w.TraceText(m, "the template "+template.name+" is saved")
	w.CountEvent("TemplateSaved")

	m.deleteUnusedTemplates()
	Emit(w, TemplateSaved{m})
}

func (m *Machine) deleteUnusedTemplates() {
	w := m.w
	var uses []vmm.TemplateUse
	for _, template := range SortedValues(m.Templates) {
		uses = append(uses, vmm.TemplateUse{Name: template.name, At: template.used})
	}

	maxIdle := cmp.Or(int64(w.Config.TemplateIdle), vmm.MaxTemplateIdle)
	for _, name := range vmm.UnusedTemplates(uses, w.Now, maxIdle, w.MaxTemplates()) {
		delete(m.Templates, name)
		w.CountEvent("TemplateUnused")
	}
}

// MaxTemplates is how many templates a host keeps.
func (w *World) MaxTemplates() int { return cmp.Or(w.Config.TemplateLimit, vmm.MaxTemplates) }

// startBootLoad makes a new guest load its template.
func (g *Guest) startBootLoad() {
	m := g.Machine
	w := m.w
	g.awaitsTemplate = true
	w.TraceText(m, fmt.Sprintf("VM %s waits for its template", g.Instance))

	after := chance.Uniform(m.Rand, 50*time.Millisecond, 2*time.Second)
	g.scheduleAt(w.Now+after, queued{kind: evLoaded})
}

// finishBootLoad resumes a guest from its template, unless a fault intervenes.
func (g *Guest) finishBootLoad() {
	m := g.Machine
	w := m.w
	dir := g.Dir
	d := g.Machine.Daemon
	switch {
	case g.Dying || !m.runsDaemon(dir.TemplateStart.starter):
		return // the guest was killed, or its daemon has crashed
	case d.Paused:
		g.scheduleAt(w.Now+int64(time.Second), queued{kind: evLoaded})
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

	g.resumeFromTemplate()
	if dir.Shim != nil {
		dir.Shim.reportStart("")
	}
	m.NotifyChange(dir)
	d.sendIdentity(g)
}

// resumeFromTemplate lets a guest run that has loaded its template.
func (g *Guest) resumeFromTemplate() {
	m := g.Machine
	w := m.w
	template := g.Dir.TemplateStart.loading
	g.Dir.TemplateStart.loading = nil

	g.awaitsTemplate = false
	g.FromTemplate = true
	g.NeedsIdentity = true
	g.Memory = w.nextMemory()
	w.addRunning(g)

	w.TraceText(m, fmt.Sprintf("VM %s continues from its template", g.Instance))
	w.CountEvent("TemplateStart")
	Emit(w, GuestStarted{g})
	Emit(w, TemplateLoaded{g, template})

	_, g.ignoresShutdown = w.DrawFailpoint("Deaf", m.Place(), w.Rates.Deaf, 0, 0)
	g.scheduleBoot()
}

// retryColdBoot kills a guest whose template was rejected, and repeats the same action without it.
func (d *Daemon) retryColdBoot(dir *Dir) {
	m := d.Machine
	delete(m.Templates, dir.TemplateStart.loading.name)

	actions := d.actions[dir.UID]
	if actions == nil || !actions.busy || dir.Shim == nil {
		return
	}

	start := actions.queue[0]
	dir.Shim.starting = 0 // the end of this shim must not fail the action
	dir.TemplateStart.retrying = true
	dir.KillProcesses()
	m.w.RunLater(int64(10*time.Millisecond), func() { d.bootWhenGone(actions, start, dir) })
}

// bootWhenGone repeats a start as soon as the processes of its first try are gone.
func (d *Daemon) bootWhenGone(actions *actionQueue, start vmm.Action, dir *Dir) {
	m := d.Machine
	if m.Daemon != d {
		return
	}

	switch {
	case !actions.isExecuting(start.ID):
		dir.TemplateStart.retrying = false
		m.NotifyChange(dir)
	case dir.HasProcess() || d.standsStill():
		m.w.RunLater(int64(100*time.Millisecond), func() { d.bootWhenGone(actions, start, dir) })
	default:
		dir.TemplateStart.retrying = false
		d.startVM(start, dir)
	}
}

// betweenBoots reports whether retryColdBoot is about to start the VM again. The node must not see
// the gap.
func (d *Daemon) betweenBoots(dir *Dir) bool {
	return dir.TemplateStart.retrying && dir.TemplateStart.starter == d.PID && !dir.HasProcess()
}

// sendIdentity gives a guest from a template its identity as soon as it runs.
func (d *Daemon) sendIdentity(g *Guest) {
	m := d.Machine
	w := m.w
	w.RunLater(chance.Uniform(m.Rand, 100*time.Millisecond, 3*time.Second), func() {
		switch {
		case m.Daemon != d || !g.isAlive():
		case g.Paused || g.Suspended || d.standsStill():
			d.sendIdentity(g)
		default:
			g.NeedsIdentity = false
		}
	})
}

// adoptTemplateStart cleans up an earlier daemon's start from a template: it kills an instance that has not loaded its
// template, even before the fork of its hypervisor, or sends a missing identity.
func (d *Daemon) adoptTemplateStart(dir *Dir) {
	g := dir.Guest
	switch {
	case !dir.HasProcess():
	case dir.TemplateStart.loading != nil:
		dir.Reason = vocab.Interrupted
		dir.KillProcesses()
	case g != nil && g.NeedsIdentity:
		d.sendIdentity(g)
	}
}
