package executor

import (
	"context"
	"fmt"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// pauseGuest executes a Pause, which cancels an outgoing migration.
func (v *vm) pauseGuest(ctx context.Context, instance shim.Instance) error {
	v.checkExit()
	if !v.alive {
		return nil
	}
	if err := v.checkInstance(instance); err != nil {
		return err
	}

	if v.sending != nil {
		if err := v.cancelSend(instance); err != nil {
			return fmt.Errorf("pause the VM: %w", err)
		}
	}
	if !v.alive { // cancelSend has found that the instance has ended, and has closed its monitor connection
		return nil
	}
	if v.rec.BelongsElsewhere() {
		return vmrecord.ErrNotOwner
	}

	if err := v.requestPause(ctx); err != nil {
		return fmt.Errorf("pause the VM: %w", err)
	}
	v.paused = true
	v.diskFull = false
	return nil
}

// requestPause asks the hypervisor to pause the guest.
func (v *vm) requestPause(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, driver.PauseTimeout)
	defer cancel()
	return v.monitor.Pause(ctx)
}

// resumeGuest executes a Resume.
func (v *vm) resumeGuest(ctx context.Context, instance shim.Instance) error {
	v.checkExit()
	if !v.alive {
		return nil
	}
	if err := v.checkInstance(instance); err != nil {
		return err
	}
	if err := v.rec.CheckResume(); err != nil {
		return err
	}

	// An earlier daemon may have left a restore uncommitted.
	if err := v.commitRestore(); err != nil {
		return err
	}
	if err := withRequestTimeout(ctx, v.monitor.Resume); err != nil {
		return fmt.Errorf("resume the VM: %w", err)
	}

	v.diskFull = false
	if v.paused {
		v.paused = false
		v.resyncAfterPause()
	}
	return nil
}
