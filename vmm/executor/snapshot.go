package executor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// takeSnapshot executes a Snapshot action. An existing snapshot is returned unchanged.
func (v *vm) takeSnapshot(ctx context.Context, action vmm.Action) (*logv1.SnapshotImage, error) {
	if err := storage.CheckUID(action.Snapshot); err != nil {
		return nil, err
	}

	v.checkExit()
	if image, err := v.h.snapshots.Find(action.Snapshot); image != nil || err != nil {
		return image, err // an earlier daemon has taken it
	}

	if !v.alive || !v.ready {
		return nil, errors.New("the VM is not running")
	}
	if err := v.checkInstance(action.Instance); err != nil {
		return nil, err
	}
	if v.isMigrating() {
		return nil, vmrecord.ErrNotOwner
	}

	ctx, cancel := v.withCancel(ctx, &v.stopSave)
	defer cancel()
	manifest, err := v.newManifest(ctx, action.Assignment.GetSpec())
	if err != nil {
		return nil, err
	}

	defer v.h.releaseSnapshotRunners() // after a failure
	return v.h.snapshots.Create(ctx, action.Snapshot, func(ctx context.Context, dir string) error {
		return v.writeSnapshot(ctx, action, dir, manifest)
	})
}

// writeSnapshot writes the files and the manifest of a new snapshot to dir.
func (v *vm) writeSnapshot(ctx context.Context, action vmm.Action, dir string, manifest *storage.Manifest) error {
	if err := v.h.holdSnapshotRunner(action.Snapshot, manifest); err != nil {
		return err
	}

	if err := v.saveGuest(ctx, action.Assignment.GetSpec().MemoryMiB(), dir, manifest); err != nil {
		return markIfSuperseded(ctx, err)
	}
	if err := dropZeroPages(ctx, dir); err != nil {
		return markIfSuperseded(ctx, err)
	}
	return manifest.Finalize(ctx, vfs.OS, dir)
}

// newManifest returns the manifest for a snapshot of the running guest, without its files.
func (v *vm) newManifest(ctx context.Context, spec *blixardv1.VMSpec) (*storage.Manifest, error) {
	if v.rec.Nix != nil {
		return v.nixManifest(ctx)
	}
	if _, canSave := v.monitor.(driver.Saver); !canSave {
		return nil, errors.New("the hypervisor can't take snapshots")
	}
	drv, err := v.h.hypervisorDriver(v.rec.Hypervisor) // the snapshot needs its version
	if err != nil {
		return nil, err
	}

	manifest := &storage.Manifest{
		Instance:   v.rec.Instance,
		Hypervisor: v.rec.Hypervisor,
		Token:      v.rec.Token,
		Version:    cmp.Or(v.rec.HypervisorVersion, v.h.installed(v.rec.Hypervisor).version),
		Machine:    cmp.Or(v.rec.Machine, drv.(driver.Restorer).MachineName(spec)),
	}
	if reporter, ok := drv.(driver.TSCReporter); ok {
		manifest.TSC = reporter.TSCFrequency()
	}
	return manifest, nil
}

// saveGuest pauses the guest, writes its memory and disks to tmp, and resumes it unless it was
// paused before.
func (v *vm) saveGuest(ctx context.Context, memoryMiB uint64, tmp string, manifest *storage.Manifest) error {
	neededBytes := int64(max(memoryMiB, v.rec.BootMiB, 1)) << 20
	for _, open := range v.rec.Volumes {
		neededBytes += hostfs.Usage(vfs.OS, v.h.volumes.DiskPath(open.Volume))
	}
	for _, image := range v.scratchToSave(manifest) {
		neededBytes += hostfs.Usage(vfs.OS, v.scratchPath(image))
	}
	v.h.orphans.MakeRoom(neededBytes)
	if err := storage.CheckFreeSpace(vfs.OS, tmp, neededBytes); err != nil {
		return err
	}

	begin := time.Now()
	err := v.whilePaused(ctx, func() error { return v.savePausedGuest(ctx, tmp, manifest) })
	manifest.PausedMs = uint32(time.Since(begin).Milliseconds())
	return err
}

// whilePaused pauses the guest for a call, unless it is paused already.
func (v *vm) whilePaused(ctx context.Context, save func() error) error {
	// A guest that waits for disk space is paused too, because free space would resume it in the middle.
	if v.paused && !v.diskFull {
		return save()
	}

	v.savePause.setPaused(true)
	defer v.savePause.setPaused(false)

	// The guest is resumed even after a failure, because a request without a response may have paused it.
	ctx = context.WithoutCancel(ctx)
	defer v.resumeAfterSave(ctx)
	if err := v.requestPause(ctx); err != nil {
		return fmt.Errorf("pause the VM: %w", err)
	}
	v.paused = true
	return save()
}

// resumeAfterSave resumes the guest. If that fails, the guest is reported as paused, and Plan issues Resume.
func (v *vm) resumeAfterSave(ctx context.Context) {
	err := withRequestTimeout(ctx, v.monitor.Resume)
	if err == nil {
		v.paused = false
		return
	}

	v.checkExit()
	if v.alive {
		v.h.cfg.Log.Warn("failed to resume a VM after its snapshot or backup; trying again", "vm", v.rec.Instance, "err", err)
	}
}

func (v *vm) savePausedGuest(ctx context.Context, tmp string, manifest *storage.Manifest) error {
	if v.rec.User != nil { // the hypervisor's user writes the snapshot
		if err := v.h.allowTraversal(v.rec.User.GID, filepath.Join(tmp, storage.VMDir)); err != nil {
			return err
		}
	}

	if manifest.WhyNoMemory == "" {
		if err := v.monitor.(driver.Saver).SaveMemory(ctx, tmp); err != nil {
			return err
		}
	}
	if err := v.h.volumes.SaveDisks(ctx, tmp, v.rec.Volumes); err != nil {
		return err
	}
	if err := v.saveScratchVolumes(ctx, tmp, manifest); err != nil {
		return err
	}
	return v.checkOpenSizes()
}

// dropZeroPages makes the files sparse that a hypervisor has written to a snapshot. The guest runs meanwhile.
func dropZeroPages(ctx context.Context, snapshot string) error {
	files, err := filepath.Glob(filepath.Join(snapshot, storage.VMDir, "*"))
	for _, file := range files {
		err = errors.Join(err, hostfs.PunchZeros(ctx, file))
	}
	return err
}

// clearJailedSnapshots removes what jailed hypervisors have written of snapshots that an earlier daemon
// did not complete.
func (h *Host) clearJailedSnapshots() error {
	files, err := filepath.Glob(filepath.Join(h.paths.statesDir(), "*", driver.SavedDir, "*"))
	for _, file := range files {
		err = errors.Join(err, os.RemoveAll(file))
	}
	return err
}
