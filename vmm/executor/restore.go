package executor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/storage"
)

// A start from a snapshot first reverts the VM's volumes (storage.Volumes.Revert). Just before the guest runs, the
// restore is committed, and is never repeated. If the instance ends earlier, the revert is undone.

// restoreDisks verifies a snapshot, and then gives the VM's volumes its content.
func (v *vm) restoreDisks(ctx context.Context, drv driver.Driver, assignment *logv1.Assignment, from *logv1.RestoreFrom, rec *record) error {
	if err := storage.CheckUID(from.Uid); err != nil {
		return err
	}
	dir := v.h.snapshots.Dir(from.Uid)
	manifest, _, err := storage.ReadManifest(vfs.OS, dir)
	if err != nil {
		return err
	}

	if from.Memory && rec.Nix == nil { // nixResumeCommand compares the machines of a runner
		version := v.h.installed(rec.Hypervisor).version
		if err := checkCompatible(manifest, drv, rec.Hypervisor, version, rec.Machine); err != nil {
			return err
		}
	}
	if err := manifest.Verify(ctx, vfs.OS, dir); err != nil {
		return err
	}

	if err := v.h.volumes.Revert(ctx, assignment, from, dir); err != nil {
		return err
	}

	rec.Restoring = from.Index
	if from.Memory {
		rec.ResyncName = assignment.GetName()
		rec.Token = manifest.Token
	}
	return nil
}

// skipFinishedRestore makes a start an ordinary one if the volumes show that its restore was committed. The record of
// the VM lacks that after a crash in commitRestore, and in a new incarnation.
func (v *vm) skipFinishedRestore(action *vmm.Action, rec *record) error {
	if action.Restore == nil {
		return nil
	}
	isDone, err := v.h.volumes.IsReverted(v.uid, action.Restore.Index, storage.VolumesOf(action.Assignment))
	if err != nil || !isDone {
		return err
	}

	rec.Restored = max(rec.Restored, action.Restore.Index)
	action.Restore = nil
	return nil
}

// resolveRestore puts the earlier disks back after an uncommitted restore, or releases them after a committed one.
func (v *vm) resolveRestore() error { return v.h.volumes.SettleRevert(v.uid) }

// commitRestore makes a pending restore permanent. The call must precede running the guest, whose
// writes must never be rolled back.
func (v *vm) commitRestore() error {
	if v.rec.Restoring == 0 {
		return nil
	}
	if err := v.h.volumes.CommitRevert(v.uid, v.rec.Restoring, v.rec.Volumes); err != nil {
		return err
	}

	if err := v.rec.CommitRestore(v.storeRecord); err != nil {
		return err
	}

	v.h.warnIfError("failed to release the disks from before a restore", v.resolveRestore())
	return nil
}

// resumeFromSnapshot loads a snapshot's memory into a new instance, and resumes the guest unless it
// should be paused. If loading fails, the instance is killed and its disks are rolled back.
func (v *vm) resumeFromSnapshot(parent context.Context, action vmm.Action) error {
	ctx, cancel := v.withCancel(parent, &v.stopStart)
	defer cancel()
	saver, ok := v.monitor.(driver.Saver)
	if !ok {
		return errors.New("the hypervisor can't take snapshots")
	}

	if err := v.loadSnapshot(ctx, saver, action.Restore.Uid); err != nil {
		return v.undoResume(parent, action, fmt.Errorf("resume from the snapshot %s: %w", action.Restore.Name, err))
	}

	if action.Assignment.GetPaused() {
		return nil
	}
	if err := withRequestTimeout(ctx, v.monitor.Resume); err != nil {
		v.h.cfg.Log.Warn("failed to resume a restored VM; trying again", "vm", v.rec.Instance, "err", err)
	}
	return nil
}

// loadSnapshot loads the memory of a snapshot into the waiting hypervisor, and commits the restore.
func (v *vm) loadSnapshot(ctx context.Context, saver driver.Saver, uid string) error {
	loadErr := saver.LoadMemory(ctx, v.h.snapshots.Dir(uid))

	// A replaced image is the cause to report, even if the load has failed too.
	image, imageErr := v.findReplacedImage()
	if image != "" {
		return fmt.Errorf("the runner has replaced %s, which the guest's memory depends on", image)
	}
	if err := errors.Join(loadErr, imageErr); err != nil {
		return err
	}
	if err := v.loadScratchVolumes(ctx, v.h.snapshots.Dir(uid)); err != nil {
		return markIfSuperseded(ctx, err)
	}

	if ctx.Err() != nil {
		return vmm.ErrSuperseded
	}
	return v.commitRestore()
}

// undoResume kills an instance whose loadSnapshot has failed with cause, and puts the earlier disks back. The result
// is that of the start.
func (v *vm) undoResume(ctx context.Context, action vmm.Action, cause error) error {
	v.killed = true
	if err := v.killInstance(context.WithoutCancel(ctx), action.Instance); err != nil {
		return errors.Join(cause, err)
	}
	if err := v.resolveRestore(); err != nil {
		return v.failStart(vocab.StartFailed, errors.Join(cause, err))
	}

	// If the hypervisor can't set the guest's clock, the start is repeated once, and only the agent sets it.
	if errors.Is(cause, driver.ErrNoClock) && v.clockless != action.Restore.Uid {
		v.clockless = action.Restore.Uid
		return v.startInstance(ctx, action)
	}
	return v.failStart(v.reasonOfFailedLoad(), cause)
}

// checkCompatible returns an error unless the driver can restore the snapshot's memory on one of the
// machines.
func checkCompatible(manifest *storage.Manifest, drv driver.Driver, kind blixardv1.Hypervisor, version string, machines ...string) error {
	_, canRestore := drv.(driver.Restorer)
	isSameProgram := manifest.Hypervisor == kind && manifest.Version == version
	isCompatible := canRestore && isSameProgram && slices.Contains(machines, manifest.Machine)
	if !isCompatible {
		return fmt.Errorf("the snapshot was taken by %s on %s, and this host has %s on %s",
			manifest.Version, manifest.Machine, version, strings.Join(machines, " or "))
	}

	reporter, reportsTSC := drv.(driver.TSCReporter)
	if !reportsTSC || manifest.TSC == "" {
		return nil
	}
	if !migrate.IsSimilarTSC(manifest.TSC, reporter.TSCFrequency()) {
		return fmt.Errorf("the guest uses the time stamp counter of its host, which has %s kHz there and %s kHz on this host: its clock would be wrong",
			strings.TrimPrefix(manifest.TSC, "tsc="), strings.TrimPrefix(reporter.TSCFrequency(), "tsc="))
	}
	return nil
}
