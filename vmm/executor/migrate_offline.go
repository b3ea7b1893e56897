package executor

import (
	"context"
	"fmt"
	"io"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// This file has both sides of an offline move: see vmm/migrate_disks.go.

// isOfflineTarget reports whether an assignment moves the volumes of a stopped VM to this host.
func isOfflineTarget(a *logv1.Assignment) bool {
	migration := a.GetMigration()
	return migration.GetOffline() && migration.Role == logv1.MigrationRole_MIGRATION_ROLE_TARGET
}

// mustPullVolumes reports whether the Build of an assignment copies its volumes.
func mustPullVolumes(a *logv1.Assignment) bool { return isOfflineTarget(a) && a.Migration.Send }

// handOverVolumes lets the target copy the VM's volumes, until the next start.
func (v *vm) handOverVolumes(action vmm.Action) error {
	if v.rec == nil {
		if err := v.createRecord(action); err != nil {
			return err
		}
	}
	if err := v.rec.CheckUnused(action.Instance, v.settleProcesses()); err != nil {
		return fmt.Errorf("the disks can't be copied: %w", err)
	}

	if err := v.unlinkImages(); err != nil {
		return err
	}
	if err := v.resolveRestore(); err != nil {
		return fmt.Errorf("put back the disks from before a restore: %w", err)
	}
	if err := v.checkRunnerPaths(v.rec.Paths); err != nil {
		return err
	}

	volumes, err := v.h.volumes.HandOver(action.Assignment)
	if err != nil {
		return err
	}
	return v.rec.HandOverDisks(action.Assignment.Migration.Id, func(next vmrecord.Record) error {
		rec := *v.rec
		rec.Record = next
		rec.Leaving = volumes
		return v.replaceRecord(rec)
	})
}

// ExportVolume writes a volume of a VM that was handed over in an offline move. The export fails if the VM starts
// on this host before its end.
func (h *Host) ExportVolume(ctx context.Context, uid string, migration uint64, volume string, w io.Writer) error {
	leaving, isNix, err := h.findLeaving(uid, migration, volume)
	if err != nil {
		return err
	}

	// A start replaces the record before it opens a disk.
	checkStillLeaving := func() error {
		_, _, err := h.findLeaving(uid, migration, volume)
		return err
	}
	return h.volumes.Export(ctx, leaving, isNix, w, checkStillLeaving)
}

// findLeaving returns a volume that a move may copy. The arguments come from another host.
func (h *Host) findLeaving(uid string, migration uint64, volume string) (_ storage.OpenVolume, isNix bool, _ error) {
	if err := storage.CheckUID(uid); err != nil {
		return storage.OpenVolume{}, false, err
	}
	rec, err := readRecord(h.paths.stateOf(uid))
	if err != nil {
		return storage.OpenVolume{}, false, err
	}
	isHandedOver := rec != nil && migration != 0 && rec.HandedOver == migration
	if !isHandedOver {
		return storage.OpenVolume{}, false, fmt.Errorf("the VM is not stopped for the move %d", migration)
	}

	for _, leaving := range rec.Leaving {
		if leaving.Volume == volume {
			return leaving, rec.Nix != nil, nil
		}
	}
	return storage.OpenVolume{}, false, fmt.Errorf("the move %d has no volume %.80q", migration, volume)
}

// pullVolumes copies the arriving volumes from the source. It runs outside of the VM's queue.
func (v *vm) pullVolumes(ctx context.Context, assignment *logv1.Assignment) error {
	for _, mount := range assignment.Volumes {
		if !mount.GetVolume().GetArriving() {
			continue // the mirror on this host has the data
		}
		if err := v.pullVolume(ctx, assignment, mount.Volume); err != nil {
			return fmt.Errorf("copy the disk %s: %w", mount.Disk, storage.WrapDiskFull(err, storage.ErrDiskFull))
		}
	}
	return nil
}

func (v *vm) pullVolume(ctx context.Context, assignment *logv1.Assignment, desired *logv1.DesiredVolume) error {
	if v.h.cfg.OpenVolume == nil {
		return errNoMigration
	}
	stream, err := v.h.cfg.OpenVolume(ctx, assignment.Migration.PeerAddress, v.uid, assignment.Migration.Id, desired.Uid)
	if err != nil {
		return err
	}
	defer stream.Close()

	var runner *storage.NixDirectory
	if isNixSpec(assignment.Spec) {
		runner = &storage.NixDirectory{Hypervisor: v.h.nix.User}
	}
	return v.h.volumes.Import(desired, stream, runner)
}

// recordArrival records that all volumes of a move are complete.
func (v *vm) recordArrival(action vmm.Action) error {
	if v.rec == nil || v.rec.CheckUnused(action.Instance, v.settleProcesses()) != nil {
		return vmm.ErrSuperseded
	}
	return v.rec.NoteArrival(v.storeRecord)
}
