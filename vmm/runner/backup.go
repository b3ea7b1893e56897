package runner

import (
	"context"
	"errors"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/storage/backup"
)

// CaptureDisks sends the content that disks of a running VM have at one moment: see backup.Source.Send.
func (h *Host) CaptureDisks(ctx context.Context, uid string, disks []string, moment func(unfrozen string) error, send func(*logv1.VolumeData) error) error {
	h.mu.Lock()
	v := h.vms[uid]
	h.mu.Unlock()
	sessions := make(chan driver.Session, 1)
	files := map[string]string{}
	if v == nil || !v.q.push(func() {
		if v.session != nil {
			for _, o := range v.rec.Volumes {
				if o.Server != "" {
					files[o.Disk] = h.volumes.DiskPath(o.Volume)
				}
			}
		}
		sessions <- v.session
	}) {
		return ErrNotRunning
	}
	var session driver.Session
	select {
	case <-ctx.Done():
		return ctx.Err()
	case session = <-sessions:
	}
	if session == nil {
		return ErrNotRunning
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
		if data.GetEnd() == nil {
			return send(data)
		}
		if err := v.awaitSizeCheck(ctx); err != nil {
			return err
		}
		return send(data)
	}
	return backup.Source{Session: capturer, Dir: v.paths.State, Files: files, WithAgent: func(ctx context.Context, do func(*agent.Client) error) error {
		return h.agents.WithConn(ctx, v.paths.Run, do)
	}}.Send(ctx, disks, moment, sendChecked)
}
