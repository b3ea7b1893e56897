package runner

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/templates"
)

// For the cluster, a start from a template is a normal start. The start has two parts:
//   - While record.Loading is set, the guest has nothing of its VM. After a failure, the VM boots its kernel instead.
//   - Then the guest gets its identity, and may run its program. A later daemon repeats this part, never the start.

// templateTimeout limits both parts together.
const templateTimeout = 3 * time.Minute

// interruptedExit is the exit of an instance whose daemon ended while record.Loading was set. The VM restarts without a failure.
var interruptedExit = &vmm.Exit{Code: 1, Reason: vocab.Interrupted, Message: "the daemon ended while the VM started from a template"}

// isEndedByHost reports whether an exit, which may be nil, has a cause outside of the guest and its template.
func isEndedByHost(e *vmm.Exit) bool {
	return e != nil && (e.Reason == vocab.Killed || e.Reason == vocab.Lapsed || e.Reason == vocab.HostShutdown)
}

// openTemplate returns the template for a start, or nil if the VM must boot.
func (v *vm) openTemplate(ctx context.Context, d driver.Driver, a vmm.Action, b driver.Boot) *templates.Template {
	q, ok := d.(*qemu.Driver)
	if !ok || !vmm.SuitsTemplate(a) || v.mustBoot == a.Instance {
		return nil
	}
	var user *shim.User
	if v.h.users != nil { // any other process of this user could change a template while it boots
		own, err := v.h.users.Assign("templates", nil)
		if err != nil {
			return nil
		}
		user = v.h.withAccess(*own, q.Machine().Program, false)
	}
	if recipe, ok := q.Machine().TemplateFor(b, user); ok {
		return v.h.templates.Open(ctx, recipe)
	}
	return nil
}

// startFromTemplate spawns an instance, loads its template and sends its identity.
func (v *vm) startFromTemplate(parent context.Context, a vmm.Action, c driver.Command) error {
	ctx, cancel := v.withCancel(parent, &v.stopStart)
	defer cancel()
	err := v.spawnShim(parent, a, c)
	if v.alive { // also if the shim has not confirmed the start
		err = v.completeTemplateStart(ctx)
	}
	if err == nil || v.alive || !v.rec.Loading || ctx.Err() != nil {
		return err
	}
	v.h.cfg.Log.Warn("failed to start a VM from its template; booting it", "vm", a.Instance, "err", err)
	v.mustBoot = a.Instance
	return v.startInstance(parent, a)
}

// completeTemplateStart runs the missing parts of a start. After a failure, the instance is killed.
func (v *vm) completeTemplateStart(parent context.Context) (err error) {
	ctx, cancel := context.WithTimeout(parent, templateTimeout)
	defer cancel()
	defer context.AfterFunc(v.exited, cancel)()
	connected := false // QEMU has opened the VM's own files
	if v.rec.Loading {
		loaded := make(chan struct{})
		err = v.session.(*qemu.Session).LoadTemplate(ctx, v.template, func() error {
			connected = true
			return v.h.agents.ConnectEarly(ctx, v.paths.Run, loaded)
		})
		close(loaded)
	}
	if err == nil {
		err = v.h.agents.SendIdentity(ctx, v.paths.Run, func() error {
			v.rec.Loading = false
			v.rec.NeverRan = false
			return v.rec.writeFile(v.paths.State)
		})
	}
	if err == nil || v.h.ctx.Err() != nil { // the next daemon continues
		return err
	}
	refused := errors.As(err, new(agent.Error)) // the agent then never runs the program
	v.rec.Loading = v.rec.Loading || refused
	ended := !refused && parent.Err() == nil && v.waitForExit(driver.RequestTimeout)
	crashed := ended && v.rec.Exit != nil && (v.rec.Exit.Reason == vocab.Panicked || v.rec.Exit.Reason == vocab.Interrupted && !v.wasOOMKilled())
	if connected && (refused || crashed || ctx.Err() == context.DeadlineExceeded) { // the host causes the other errors
		v.h.templates.Discard(v.rec.Template)
	}
	if ended && isEndedByHost(v.rec.Exit) {
		return nil // the report has the cause, and Plan decides about another start
	}
	if ended && !v.rec.Loading {
		return nil // the program may have run, as a short one that ends before its guest responds
	}
	if killErr := v.killInstance(v.h.ctx, v.rec.Instance); killErr != nil {
		return errors.Join(err, killErr)
	}
	if parent.Err() != nil {
		err = vmm.ErrSuperseded
	}
	return v.failStart(vocab.StartFailed, fmt.Errorf("start from a template: %w", err))
}

// adoptTemplateStart ends or completes a start that an earlier daemon has begun.
func (v *vm) adoptTemplateStart() {
	switch {
	case v.alive && v.rec.Loading:
		v.h.warnIfError("failed to end a VM that waits for its template", v.killInstance(v.h.ctx, v.rec.Instance))
		if !v.alive {
			v.rec.Exit = interruptedExit
			v.saveRecord()
		}
		v.sendReport()
	case v.alive && v.rec.Template != "" && hostfs.Exists(filepath.Join(v.paths.Run, driver.IdentityFile)):
		ctx, cancel := v.withCancel(v.h.ctx, &v.stopStart)
		defer cancel()
		v.h.warnIfError("failed to complete the start of a VM", v.completeTemplateStart(ctx))
		v.sendReport()
	}
}

// templatesInUse returns the names of the templates of running VMs.
func (l layout) templatesInUse() map[string]bool {
	names := map[string]bool{}
	dirs, _ := filepath.Glob(l.stateOf("*"))
	for _, dir := range dirs {
		if r, _ := readRecord(dir); r != nil && r.Exit == nil {
			names[r.Template] = true
		}
	}
	return names
}
