package runner

import (
	"context"
	"errors"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/storage/backup"
)

// CaptureDisks sends the content that disks of a running VM have at one moment: see backup.Source.Send. The error is
// ErrNotRunning if the VM does not run on this host.
func (h *Host) CaptureDisks(
	ctx context.Context, uid string, disks []string, moment func(unfrozen string) error, send func(*logv1.VolumeData) error,
) error {
	v := h.findVM(uid)
	if v == nil {
		return ErrNotRunning
	}

	var session driver.Session
	var files map[string]string
	err := v.q.call(ctx, ErrNotRunning, func() error {
		if v.session == nil {
			return ErrNotRunning
		}
		session = v.session
		files = v.replicatedFiles()
		return nil
	})
	if err != nil {
		return err
	}

	if err := v.awaitSizeCheck(ctx); err != nil {
		return err
	}
	capturer, ok := session.(driver.Capturer)
	if !ok {
		return errors.New("the hypervisor can't copy the disks of a running VM")
	}

	// A file may shrink during the backup. Without its end message, a disk is incomplete.
	sendChecked := func(data *logv1.VolumeData) error {
		if data.GetEnd() != nil {
			if err := v.awaitSizeCheck(ctx); err != nil {
				return err
			}
		}
		return send(data)
	}
	source := backup.Source{
		Session: capturer,
		Dir:     v.paths.State,
		Files:   files,
		WithAgent: func(ctx context.Context, do func(*agent.Client) error) error {
			return h.agents.WithConn(ctx, v.paths.Run, do)
		},
	}
	return source.Send(ctx, disks, moment, sendChecked)
}

// replicatedFiles returns the files of the disks that block servers serve to the instance, by the name of the disk.
func (v *vm) replicatedFiles() map[string]string {
	files := map[string]string{}
	for _, open := range v.rec.Volumes {
		if open.Server != "" {
			files[open.Disk] = v.h.volumes.DiskPath(open.Volume)
		}
	}
	return files
}
