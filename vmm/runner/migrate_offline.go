package runner

import (
	"context"
	"errors"
	"fmt"
	"io"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage"
)

// This file has both sides of an offline move: see vmm/migrate_disks.go.

// isOfflineTarget reports whether an assignment moves the volumes of a stopped VM to this host.
func isOfflineTarget(a *logv1.Assignment) bool {
	m := a.GetMigration()
	return m.GetOffline() && m.Role == logv1.MigrationRole_MIGRATION_ROLE_TARGET
}

// mustPullVolumes reports whether the Build of an assignment copies its volumes.
func mustPullVolumes(a *logv1.Assignment) bool { return isOfflineTarget(a) && a.Migration.Send }

// handOverVolumes lets the target copy the VM's volumes, until the next start.
func (v *vm) handOverVolumes(a vmm.Action) error {
	if v.rec == nil {
		if err := v.createRecord(a); err != nil {
			return err
		}
	}
	if v.alive || !v.ownsFiles(a) {
		return errors.New("the disks can't be copied, because the VM is running or not on this host")
	}
	if err := v.resolveRestore(); err != nil {
		return fmt.Errorf("put back the disks from before a restore: %w", err)
	}
	if err := v.checkRunnerPaths(v.rec.Paths); err != nil {
		return err
	}

	volumes, err := v.h.volumes.HandOver(a.Assignment)
	if err != nil {
		return err
	}
	r := *v.rec
	r.HandedOver = a.Assignment.Migration.Id
	r.Leaving = volumes
	return v.replaceRecord(r)
}

// ExportVolume writes a volume of a VM that was handed over in an offline move.
func (h *Host) ExportVolume(ctx context.Context, uid string, migration uint64, volume string, w io.Writer) error {
	leaving, isNix, err := h.findLeaving(uid, migration, volume)
	if err != nil {
		return err
	}

	// A start replaces the record before it opens a disk.
	return h.volumes.Export(ctx, leaving, isNix, w, func() error {
		_, _, err := h.findLeaving(uid, migration, volume)
		return err
	})
}

// findLeaving returns a volume that a move may copy. The arguments come from another host.
func (h *Host) findLeaving(uid string, migration uint64, volume string) (_ storage.OpenVolume, isNix bool, _ error) {
	if err := storage.CheckUID(uid); err != nil {
		return storage.OpenVolume{}, false, err
	}
	r, err := readRecord(h.paths.stateOf(uid))
	if err != nil {
		return storage.OpenVolume{}, false, err
	}
	if r == nil || migration == 0 || r.HandedOver != migration {
		return storage.OpenVolume{}, false, fmt.Errorf("the VM is not stopped for the move %d", migration)
	}

	for _, leaving := range r.Leaving {
		if leaving.Volume == volume {
			return leaving, r.Nix != nil, nil
		}
	}
	return storage.OpenVolume{}, false, fmt.Errorf("the move %d has no volume %.80q", migration, volume)
}

// pullVolumes copies the arriving volumes from the source. It runs outside of the VM's queue.
func (v *vm) pullVolumes(ctx context.Context, a *logv1.Assignment) error {
	for _, m := range a.Volumes {
		if !m.GetVolume().GetArriving() {
			continue // the mirror on this host has the data
		}
		if err := v.pullVolume(ctx, a, m.Volume); err != nil {
			return fmt.Errorf("copy the disk %s: %w", m.Disk, storage.WrapDiskFull(err, storage.ErrDiskFull))
		}
	}
	return nil
}

func (v *vm) pullVolume(ctx context.Context, a *logv1.Assignment, o *logv1.VolumeOrder) error {
	if v.h.cfg.OpenVolume == nil {
		return errNoMigration
	}
	stream, err := v.h.cfg.OpenVolume(ctx, a.Migration.PeerAddress, v.uid, a.Migration.Id, o.Uid)
	if err != nil {
		return err
	}
	defer stream.Close()

	var runner *storage.NixDirectory
	if isNixSpec(a.Spec) {
		runner = &storage.NixDirectory{Hypervisor: v.h.nix.User}
	}
	return v.h.volumes.Import(o, stream, runner)
}

// recordArrival records that all volumes of a move are complete.
func (v *vm) recordArrival(a vmm.Action) error {
	if v.rec == nil || !v.ownsFiles(a) || v.alive {
		return vmm.ErrSuperseded
	}
	r := *v.rec
	r.Incoming = true
	return v.replaceRecord(r)
}
