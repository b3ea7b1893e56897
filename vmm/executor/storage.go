package executor

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/guest/archive"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// ListOrphans returns the orphaned disks of this host.
func (h *Host) ListOrphans() ([]*logv1.OrphanedDisk, error) { return h.orphans.List() }

// ListOrphansWithTrash also returns the deleted disks that this host still keeps.
func (h *Host) ListOrphansWithTrash() ([]*logv1.OrphanedDisk, error) {
	return h.orphans.ListWithTrash()
}

// ReadOrphan sends the content of an orphaned or deleted disk, which then no longer expires.
func (h *Host) ReadOrphan(ctx context.Context, id string, send func(*logv1.VolumeData) error) error {
	return h.orphans.Send(ctx, id, h.archiver(), send)
}

// archiver returns the settings for the archive of a directory volume.
func (h *Host) archiver() storage.Archiver {
	return storage.Archiver{Omit: []string{nix.HostKeyImage, nix.AgentImage}, Hypervisor: h.nixUser()}
}

// DeleteOrphan deletes an orphaned disk.
func (h *Host) DeleteOrphan(id string) error { return h.orphans.Delete(id) }

// ForecastTrash returns the uids of the volumes that would be purged at once, if they got these desired states now.
func (h *Host) ForecastTrash(volumes []*logv1.DesiredVolume) ([]string, error) {
	return h.orphans.ForecastTrash(volumes, h.hasShortage())
}

// AdoptOrphan turns an orphaned disk into a volume that the cluster has requested.
func (h *Host) AdoptOrphan(ctx context.Context, id, volume string) error {
	return h.orphans.Adopt(ctx, id, volume)
}

// WriteVolume atomically creates a volume from the messages that next returns. leftOut describes the devices in
// the archive of a directory, which are not created.
func (h *Host) WriteVolume(ctx context.Context, uid string, next func() (*logv1.VolumeData, error)) (leftOut []string, _ error) {
	var omissions archive.Omissions
	err := h.volumes.Receive(ctx, uid, h.nixUser(), next, &omissions)
	return omissions.List(), err
}

// nixUser returns the user of Nix runners, or nil.
func (h *Host) nixUser() *shim.User {
	if h.nix == nil {
		return nil
	}
	return h.nix.User
}

// ReadDisk sends the content of a volume. The copy fails if a VM that can write the volume runs at any time during it,
// because the data would be inconsistent.
func (h *Host) ReadDisk(ctx context.Context, volume string, send func(*logv1.VolumeData) error) error {
	format, writers, err := h.volumes.CheckReadable(volume)
	if err != nil {
		return err
	}
	path := h.volumes.DiskPath(volume)
	if format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY {
		return fmt.Errorf("%w: %s is a directory; copy its files on the host", storage.ErrTransfer, path)
	}
	if err := h.volumes.CheckSize(volume); err != nil {
		return fmt.Errorf("%w: %w", storage.ErrTransfer, err)
	}

	before, err := h.checkQuiescent(ctx, writers)
	if err != nil {
		return err
	}
	checkUnchanged := func() error {
		if err := h.volumes.CheckSize(volume); err != nil {
			return fmt.Errorf("%w: %w", storage.ErrTransfer, err)
		}
		after, err := h.checkQuiescent(ctx, writers)
		if err != nil {
			return err
		}
		if after != before {
			return storage.ErrWritten
		}
		return nil
	}

	err = storage.SendDisk(ctx, vfs.OS, path, checkUnchanged, send)
	isReplicated, _ := blockserver.IsReplicated(vfs.OS, filepath.Dir(path)) // only the advice depends on it
	if errors.Is(err, unix.EIO) && isReplicated {
		return fmt.Errorf("%w: %w; 'blixard volume verify' replaces unreadable blocks from another copy", storage.ErrTransfer, err)
	}
	return err
}

// checkQuiescent returns an error unless all the VMs are stopped or paused. The result describes
// their states, so that a second call can detect a change.
func (h *Host) checkQuiescent(ctx context.Context, uids []string) (string, error) {
	var states string
	for _, uid := range uids {
		v := h.findVM(uid)
		if v == nil {
			continue
		}

		var state string
		err := v.q.call(ctx, ErrNotRunning, func() (err error) {
			state, err = v.quiescentState()
			return err
		})
		if errors.Is(err, ErrNotRunning) { // the host has dropped the VM meanwhile
			continue
		}
		if err != nil {
			return "", err
		}
		states += state + "\n"
	}
	return states, nil
}

// quiescentState describes a VM that is stopped or paused, and returns an error for any other.
func (v *vm) quiescentState() (string, error) {
	v.checkExit()
	switch {
	case !v.alive:
		return "down " + v.rec.String(), nil
	case v.ready && v.paused:
		return "paused " + v.rec.String(), nil
	default:
		return "", fmt.Errorf("%w: the VM %s is running, and may write to it: stop or pause the VM first", storage.ErrTransfer, v.uid)
	}
}
