package executor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/storage/backup"
	"github.com/blixard/blixard/vmm/storage/share"
)

// A backup waits for a VM that is starting, for at most captureStartTimeout.
const (
	captureStartTimeout = time.Minute
	captureStartPoll    = 100 * time.Millisecond
)

var errStillStarting = errors.New("the VM is still starting")

// CaptureDisks sends the content that volumes of this host have at one moment: see package backup. The data are valid
// only if CaptureDisks returns nil.
func (h *Host) CaptureDisks(ctx context.Context, req *hostv1.CaptureDisksRequest, send func(*hostv1.CaptureDisksResponse) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(h.ctx, cancel)
	defer stop()

	deadline := time.Now().Add(captureStartTimeout)
	for {
		source, err := h.backupSource(ctx, req)
		if err == nil {
			return source.Send(ctx, send)
		}

		mayWait := errors.Is(err, errStillStarting) && time.Now().Before(deadline)
		if !mayWait || !ctxtime.Sleep(ctx, captureStartPoll) {
			return err
		}
	}
}

// backupSource finds the volumes of a request, and the instance that writes them.
func (h *Host) backupSource(ctx context.Context, req *hostv1.CaptureDisksRequest) (*backup.Source, error) {
	source := &backup.Source{
		ReadAll:    req.ReadAll,
		ScratchDir: h.volumes.Dir(),
		Servers:    h.servers,
		Archiver:   h.archiver(),
		CheckSize:  h.volumes.CheckSize,
	}

	source.Archiver.HardLinks = req.HardLinks

	var writers []string
	for _, wanted := range req.Volumes {
		if shared := wanted.GetShare(); shared != nil {
			find := func() (share.Share, error) { return h.findShare(shared, followLinks) }
			source.Volumes = append(source.Volumes, backup.Volume{UID: wanted.Uid, Path: shared.Path, FindShare: find})
			continue
		}

		format, vms, err := h.volumes.CheckCapturable(wanted.GetUid())
		if err != nil {
			return nil, fmt.Errorf("volume %.80s: %w", wanted.GetUid(), err)
		}
		writers = append(writers, vms...)
		volume := backup.Volume{UID: wanted.Uid, ParentToken: wanted.ParentToken, Path: h.volumes.DiskPath(wanted.Uid), Format: format}
		source.Volumes = append(source.Volumes, volume)
	}

	writers = slices.Compact(writers)
	if len(writers) > 1 {
		return nil, fmt.Errorf("the volumes have no common moment, because both the VMs %s and %s write to them", writers[0], writers[1])
	}
	if len(writers) == 0 {
		return source, h.addWithoutVolumes(ctx, source, req)
	}

	v := h.findVM(writers[0])
	if v == nil {
		return nil, ErrNotRunning
	}
	if err := v.q.call(ctx, ErrNotRunning, func() error { return v.addToBackup(source, req) }); err != nil {
		return nil, err
	}
	return source, nil
}

// addWithoutVolumes is addToBackup for a VM that has no volume open. Its last instance may have written them, and failed.
// A live instance matters only for its shares.
func (h *Host) addWithoutVolumes(ctx context.Context, source *backup.Source, req *hostv1.CaptureDisksRequest) error {
	v := h.findVM(req.VmUid)
	if v == nil {
		return nil
	}
	if slices.ContainsFunc(source.Volumes, func(volume backup.Volume) bool { return volume.FindShare != nil }) {
		return v.q.call(ctx, nil, func() error { return v.addToBackup(source, req) })
	}
	return v.q.call(ctx, nil, func() error { return v.checkGeneration(req) })
}

// checkGeneration fails if the VM of a backup has started a later spec than the saved one. A restore would give the saved
// version the data of a newer one.
func (v *vm) checkGeneration(req *hostv1.CaptureDisksRequest) error {
	if v.uid == req.VmUid && v.rec != nil && v.rec.SpecGeneration > req.SpecGeneration {
		return errors.New("the VM has got another version since the backup began: repeat the backup")
	}
	return nil
}

// addToBackup makes the live instance, if there is one, the guest of a source.
func (v *vm) addToBackup(source *backup.Source, req *hostv1.CaptureDisksRequest) error {
	v.checkExit()
	if err := v.checkGeneration(req); err != nil || !v.alive {
		return err
	}
	if err := v.checkCapturable(); err != nil {
		return err
	}

	for _, open := range v.rec.Volumes {
		server, err := v.blockServerOf(open)
		if err != nil {
			return err
		}
		for i := range source.Volumes {
			if volume := &source.Volumes[i]; volume.UID == open.Volume && open.Writes {
				volume.Disk = open.Disk
				volume.Server = server
				volume.LacksProxy = v.lacksProxy(open, volume.Format)
			}
		}
		if open.Disk != bootspec.DirectoryDisk { // the working directory has links to the other volumes
			source.Archiver.Omit = append(source.Archiver.Omit, open.Disk, proxyPrefix+open.Disk)
		}
	}

	monitorID := v.monitorID
	guest := &backup.Guest{Slot: &v.backups, IsPaused: v.paused}
	guest.Capturer, _ = v.monitor.(driver.Capturer)
	guest.WhilePaused = func(ctx context.Context, do func(context.Context) error) error {
		return v.q.call(ctx, ErrNotRunning, func() error { return v.pauseForBackup(ctx, monitorID, do) })
	}
	if v.rec.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_PROCESS {
		guest.WithAgent = func(ctx context.Context, do func(*agent.Client) error) error {
			return v.h.agents.WithConn(ctx, v.paths.Run, do)
		}
	}
	source.Guest = guest
	return nil
}

// checkCapturable returns why the volumes of the live instance can't be captured now.
func (v *vm) checkCapturable() error {
	switch {
	case v.isMigrating():
		return errors.New("the VM is migrating to another host")
	case v.suspension.isSuspended():
		return errors.New("the VM is suspended, because its host has no lease")
	case !v.ready || v.monitor == nil:
		return errStillStarting
	}

	if err := v.settleImages(); err != nil {
		return err
	}
	return v.checkOpenSizes()
}

// pauseForBackup calls do while the guest of a monitor is paused. A stop of the VM cancels the call. If the daemon ends
// meanwhile, the next one finds a paused guest that should run, and resumes it.
func (v *vm) pauseForBackup(ctx context.Context, monitorID uint64, do func(context.Context) error) error {
	v.checkExit()
	if !v.alive || v.monitorID != monitorID {
		return errors.New("the VM has stopped or restarted")
	}
	if err := errors.Join(ctx.Err(), v.checkCapturable()); err != nil {
		return err
	}

	ctx, cancel := v.withCancel(ctx, &v.stopSave)
	defer cancel()
	err := v.whilePaused(ctx, func() error { return do(ctx) })

	// No action follows that would report a guest which has stayed paused.
	v.sendReport()
	if v.alive && v.rec.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_PROCESS {
		v.resyncAfterPause()
	}
	return markIfSuperseded(ctx, err)
}
