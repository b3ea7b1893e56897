package executor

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
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/shim"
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
func isEndedByHost(exit *vmm.Exit) bool {
	if exit == nil {
		return false
	}
	return exit.Reason == vocab.Killed || exit.Reason == vocab.Lapsed || exit.Reason == vocab.HostShutdown
}

// wasTemplateStartInterrupted reports whether the previous attempt has ended with interruptedExit.
func (v *vm) wasTemplateStartInterrupted() bool {
	return v.rec != nil && v.rec.Exit != nil && v.rec.Exit.Reason == vocab.Interrupted
}

// openTemplate returns the template for a start, or nil if the VM must boot.
func (v *vm) openTemplate(ctx context.Context, drv driver.Driver, action vmm.Action, boot driver.Boot) *templates.Template {
	qemuDriver, isQEMU := drv.(*qemu.Driver)
	if !isQEMU || !vmm.SuitsTemplate(action) {
		return nil
	}
	if v.mustBoot == action.Instance {
		return nil
	}

	// Templates have a user of their own, because any other process of that user could change one while it boots.
	var user *shim.User
	if v.h.users != nil {
		own, err := v.h.users.Assign("templates", nil)
		if err != nil {
			return nil
		}
		user = v.h.withAccess(*own, qemuDriver.Machine().Program, withoutTaps)
	}

	recipe, ok := qemuDriver.Machine().TemplateFor(boot, user)
	if !ok {
		return nil
	}
	return v.h.templates.Open(ctx, recipe)
}

// startFromTemplate spawns an instance, loads its template and sends its identity.
func (v *vm) startFromTemplate(parent context.Context, action vmm.Action, command driver.Command) error {
	ctx, cancel := v.withCancel(parent, &v.stopStart)
	defer cancel()

	err := v.spawnShim(parent, action, command)
	if v.alive { // also if the shim has not confirmed the start
		err = v.completeTemplateStart(ctx)
	}
	if err == nil {
		return nil
	}

	// The VM may boot instead only if the failed instance has ended before it could run the program.
	hasEndedUnused := !v.alive && v.rec.Loading
	if !hasEndedUnused || ctx.Err() != nil {
		return err
	}
	v.h.cfg.Log.Warn("failed to start a VM from its template; booting it", "vm", action.Instance, "err", err)
	v.mustBoot = action.Instance
	return v.startInstance(parent, action)
}

// completeTemplateStart runs the missing parts of a start. After a failure, the instance is killed.
func (v *vm) completeTemplateStart(parent context.Context) error {
	ctx, cancel := context.WithTimeout(parent, templateTimeout)
	defer cancel()
	stopWatchingExit := context.AfterFunc(v.exited, cancel)
	defer stopWatchingExit()

	begin := time.Now()
	hasOpenedFiles, err := v.loadAndIdentify(ctx)
	wasSuspended := v.suspension.overlaps(begin)
	if err == nil {
		if wasSuspended { // the identity may have had the time from before the suspension
			v.resyncAfterPause()
		}
		return nil
	}
	if v.h.ctx.Err() != nil {
		return err // the next daemon continues
	}

	// An agent that has refused its identity never runs the program. Any other error may come from an exit.
	isRefused := errors.As(err, new(agent.Error))
	hasEnded := false
	if isRefused {
		v.rec.Loading = true
	} else if parent.Err() == nil {
		hasEnded = v.waitForExit(driver.RequestTimeout)
	}

	// Only these failures point to a bad template. The host causes the others.
	hasCrashed := hasEnded && v.hasGuestCrashed()
	hasHung := ctx.Err() == context.DeadlineExceeded && !wasSuspended
	mayBeBadTemplate := isRefused || hasCrashed || hasHung
	if hasOpenedFiles && mayBeBadTemplate {
		v.h.templates.Discard(v.rec.Template)
	}

	if hasEnded && isEndedByHost(v.rec.Exit) {
		return nil // the report has the cause, and Plan decides about another start
	}
	if hasEnded && !v.rec.Loading {
		return nil // the program may have run, as a short one that ends before its guest responds
	}

	if killErr := v.killInstance(v.h.ctx, v.rec.Instance); killErr != nil {
		return errors.Join(err, killErr)
	}
	if parent.Err() != nil {
		err = vmm.ErrSuperseded
	}
	return v.failStart(v.reasonOfFailedLoad(), fmt.Errorf("start from a template: %w", err))
}

// loadAndIdentify loads the template if that is still due, and sends the guest its identity. Even after an error,
// hasOpenedFiles reports whether QEMU has opened the VM's own files during this call.
func (v *vm) loadAndIdentify(ctx context.Context) (hasOpenedFiles bool, _ error) {
	if v.rec.Loading {
		loaded := make(chan struct{})
		err := v.monitor.(*qemu.Monitor).LoadTemplate(ctx, v.template, func() error {
			hasOpenedFiles = true
			return v.h.agents.ConnectEarly(ctx, v.paths.Run, loaded)
		})
		close(loaded)
		if err != nil {
			return hasOpenedFiles, err
		}
	}

	recordMayRun := func() error {
		v.rec.Loading = false
		v.rec.NeverRan = false
		return v.rec.writeFile(v.paths.State)
	}
	return hasOpenedFiles, v.h.agents.SendIdentity(ctx, v.paths.Run, recordMayRun)
}

// hasGuestCrashed reports whether a guest from a template has ended by itself, and not because of its memory limit.
func (v *vm) hasGuestCrashed() bool {
	if v.rec.Exit == nil {
		return false
	}
	if v.rec.Exit.Reason == vocab.Interrupted { // interpretExit gives this reason to most exits during the load
		return !v.wasOOMKilled()
	}
	return v.rec.Exit.Reason == vocab.Panicked
}

// adoptTemplateStart ends or completes a start that an earlier daemon has begun.
func (v *vm) adoptTemplateStart() {
	if !v.alive {
		return
	}

	if v.rec.Loading {
		v.h.warnIfError("failed to end a VM that waits for its template", v.killInstance(v.h.ctx, v.rec.Instance))
		if !v.alive {
			v.rec.Exit = interruptedExit
			v.saveRecord()
		}
		v.sendReport()
		return
	}

	// After an error, the guest may still have the identity of its template.
	hasIdentityFile, err := vfs.Exists(vfs.OS, filepath.Join(v.paths.Run, driver.IdentityFile))
	isIdentityDue := v.rec.Template != "" && (hasIdentityFile || err != nil)
	if isIdentityDue {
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
		if rec, _ := readRecord(dir); rec != nil && rec.Exit == nil {
			names[rec.Template] = true
		}
	}
	return names
}
