package executor

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// This file is the target side of a live migration. The hypervisor starts as usual, under this
// host's lease, but waits for the guest. The record's Incoming flag forbids the
// guest to run. The flag is written before the hypervisor starts, and cleared before the guest
// resumes.

// incomingCommand changes the command of a start, so that the hypervisor waits for its guest.
func (v *vm) incomingCommand(drv driver.Driver, command driver.Command) (driver.Command, error) {
	receiver, ok := drv.(driver.Receiver)
	if !ok || command.Shape == "" {
		return command, errors.New("this hypervisor can't take over a running guest")
	}
	return receiver.PrepareIncoming(v.dirWithUser(), command)
}

// onIncomingState handles a state change of a guest that may not run here yet. The disks are synced
// before the guest is reported as Loaded.
func (v *vm) onIncomingState(state driver.State) {
	switch state {
	case driver.Running: // without a TakeOver, this could be a second instance
		v.h.cfg.Log.Error("killing a guest that runs without permission", "vm", v.rec.Instance)
		if err := v.killInstance(v.h.ctx, v.rec.Instance); err != nil {
			v.h.cfg.Log.Error("failed to kill a guest that runs without permission", "vm", v.rec.Instance, "err", err)
		}
		v.sendReport()

	case driver.Waiting:
		if v.incoming < vmm.Listening {
			v.incoming = vmm.Listening
			v.sendReport()
		}

	case driver.Paused:
		if v.incoming < vmm.Loaded {
			v.completeLoad()
			v.sendReport()
		}
	}
}

// completeLoad marks a guest that has arrived as Loaded, or kills it if its disks can't be synced.
func (v *vm) completeLoad() {
	if err := errors.Join(v.syncDisks(), endProbes(v.paths)); err != nil {
		v.h.cfg.Log.Error("killing a guest that has arrived: failed to write its disks", "vm", v.rec.Instance, "err", err)
		if err := v.killInstance(v.h.ctx, v.rec.Instance); err != nil {
			v.h.cfg.Log.Error("failed to kill the guest", "vm", v.rec.Instance, "err", err)
		}
		return
	}

	migrationStepHook(v.paths.Run, "synced")
	v.incoming = vmm.Loaded
}

// probeMark is the blockserver.GuestDisk.ProbeMark of an incoming cloud-hypervisor, in its run directory.
const probeMark = "probing"

// allowProbes lets the hypervisor of a migration's target check the format of a disk with copies, if it does that.
// The result is the GuestDisk.ProbeMark.
func allowProbes(rec *record, dir driver.Dir) (string, error) {
	if !rec.Incoming || rec.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR {
		return "", nil
	}
	path := filepath.Join(dir.Run, probeMark)
	return path, durable.WriteFile(path, nil, 0o600)
}

// endProbes makes all later reads of the hypervisor wait for the real data. It must succeed before the guest may run.
func endProbes(dir driver.Dir) error { return hostfs.RemoveStale(dir.Run, probeMark) }

// takeOver resumes a guest that has arrived, after durably clearing the incoming marks of its
// volumes and record.
func (v *vm) takeOver(ctx context.Context, instance shim.Instance, assignment *logv1.Assignment) error {
	v.checkExit()
	if !v.alive {
		return v.takeOverDisks(instance, assignment)
	}
	if err := v.checkInstance(instance); err != nil {
		return err
	}
	if !v.rec.Incoming {
		return nil // an earlier TakeOver has succeeded
	}
	target, ok := v.monitor.(migrate.Target)
	if !ok || v.incoming != vmm.Loaded {
		return fmt.Errorf("the VM can't be taken over, because its guest has not arrived yet (%v)", v.incoming)
	}

	if err := v.h.volumes.Claim(assignment.GetVolumes()); err != nil {
		return err
	}
	if err := v.h.volumes.CheckClaimed(v.rec.Volumes); err != nil {
		return err
	}
	migrationStepHook(v.paths.Run, "unmarked")

	v.rec.setBoot(assignment.GetArrivingBoot())
	if err := v.rec.TakeOver(v.storeRecord); err != nil {
		return err
	}

	// The guest now belongs to this host, and is an ordinary paused one.
	v.h.volumes.BeginReplicationSessions(v.uid, assignment.GetVolumes()) // the guest's requests wait for them
	v.incoming = 0
	v.ready = true
	v.paused = true
	v.startedAt = time.Time{} // a migrated guest has no boot time

	migrationStepHook(v.paths.Run, "resuming")
	if err := withRequestTimeout(ctx, target.ResumeIncoming); err != nil {
		return fmt.Errorf("resume the guest: %w", err) // Plan sees a paused guest and issues Resume
	}
	v.paused = false
	v.h.cfg.Log.Info("a guest has arrived, and is running", "vm", v.rec.Instance)
	return nil
}

// takeOverDisks is takeOver for an instance that has no process, and of which only the disks are here.
func (v *vm) takeOverDisks(instance shim.Instance, assignment *logv1.Assignment) error {
	if v.rec == nil || v.rec.Instance != instance {
		return errors.New("the VM can't be taken over, because it is not running")
	}

	if err := v.h.volumes.Claim(assignment.GetVolumes()); err != nil {
		return err
	}
	return v.rec.TakeOver(v.storeRecord)
}

// incomingTimeout limits connecting an incoming stream to the hypervisor.
const incomingTimeout = 10 * time.Second

// flowsStream is the MigrationStream.Disk that carries the guest's connections to services.
const flowsStream = "/flows"

// Admit checks whether this host expects a migration stream with a guest's memory or disk. The
// stream must come from the recorded source host, and the machines must be compatible. The returned
// function relays the stream to the hypervisor until it ends. That loads the guest, but does not run it.
func (h *Host) Admit(ctx context.Context, stream MigrationStream) (func(context.Context, migrate.Stream) error, error) {
	if err := storage.CheckUID(stream.UID); err != nil {
		return nil, err
	}
	v := h.findVM(stream.UID)
	if v == nil {
		return nil, fmt.Errorf("this host does not expect a guest of the VM %s", stream.UID)
	}

	target, err := v.awaitAdmission(ctx, stream)
	if err != nil {
		return nil, err
	}
	if stream.Disk == flowsStream {
		return func(ctx context.Context, from migrate.Stream) error {
			return h.router.ReceiveFlows(ctx, stream.UID, from)
		}, nil
	}

	if err := v.prepareForStream(ctx, target, stream); err != nil {
		v.endAdmission(stream)
		return nil, err
	}
	return func(ctx context.Context, from migrate.Stream) error {
		defer v.endAdmission(stream)
		return v.relayIncoming(ctx, target, stream, from)
	}, nil
}

// isMemory reports whether the stream carries the guest's memory.
func (s MigrationStream) isMemory() bool { return s.Disk == "" }

// awaitAdmission is admitStream for a caller outside of the VM's queue.
func (v *vm) awaitAdmission(ctx context.Context, stream MigrationStream) (migrate.Target, error) {
	type admission struct {
		target migrate.Target
		err    error
	}
	result := make(chan admission, 1)
	isQueued := v.q.push(func() {
		target, err := v.admitStream(stream)
		result <- admission{target, err}
	})
	if !isQueued {
		return nil, vmm.ErrSuperseded
	}

	select {
	case admitted := <-result:
		return admitted.target, admitted.err
	case <-ctx.Done():
		// The caller is gone, so an admission must be undone. The queue runs this function after the one above.
		v.q.push(func() {
			admitted := <-result
			if admitted.err == nil && stream.isMemory() {
				v.receiving = false
			}
		})
		return nil, ctx.Err()
	}
}

// admitStream checks that the instance is waiting for this stream. Only one memory stream is
// admitted at a time.
func (v *vm) admitStream(stream MigrationStream) (migrate.Target, error) {
	v.checkExit()
	target, canReceive := v.monitor.(migrate.Target)
	isExpected := v.alive && v.rec.Incoming && v.rec.Instance.Index == stream.Migration
	if !isExpected || !canReceive {
		return nil, fmt.Errorf("this host does not expect a guest of the VM %s by migration %d", stream.UID, stream.Migration)
	}
	if stream.Node != v.rec.SourceNode {
		return nil, fmt.Errorf("this host expects the guest of the VM %s from node %d, not from node %d",
			stream.UID, v.rec.SourceNode, stream.Node)
	}

	// The connections arrive during the transfer of the memory.
	if stream.Disk == flowsStream {
		return target, nil
	}
	if v.incoming == vmm.Loaded || v.receiving {
		return nil, fmt.Errorf("the guest of the VM %s has arrived already, or is on its way", stream.UID)
	}
	if stream.isMemory() {
		v.receiving = true
	}
	return target, nil
}

// endAdmission lets the VM admit another memory stream after this one. Any goroutine may call it.
func (v *vm) endAdmission(stream MigrationStream) {
	if stream.isMemory() {
		v.q.push(func() { v.receiving = false })
	}
}

// prepareForStream checks that the machines are compatible, and lets the hypervisor accept the stream of a disk. Any
// goroutine may call it.
func (v *vm) prepareForStream(ctx context.Context, target migrate.Target, stream MigrationStream) error {
	version, err := target.QueryVersion(ctx)
	if err != nil {
		return err
	}
	ownShape := migrate.ShapeWith(version, v.readShape())
	if err := migrate.CompareShapes(stream.Shape, ownShape); err != nil {
		return err
	}

	if stream.isMemory() {
		return nil
	}
	listener, takesDisks := target.(migrate.Listener)
	if !takesDisks {
		return errors.New("the hypervisor can't receive disks")
	}
	if err := v.checkReceivesDrive(ctx, stream); err != nil {
		return err
	}
	return listener.ExportDisk(ctx, stream.Disk)
}

// checkReceivesDrive returns an error unless the source may write to the drive of a stream. The caller is outside of the
// VM's queue.
func (v *vm) checkReceivesDrive(ctx context.Context, stream MigrationStream) error {
	lists := make(chan listDrivesFunc, 1)
	err := v.q.call(ctx, ErrNotRunning, func() error {
		if !v.alive {
			return ErrNotRunning
		}
		lists <- v.drivesToCopy()
		return nil
	})
	if err != nil {
		return err
	}

	listDrives := <-lists
	drives, err := listDrives(ctx)
	if err != nil {
		return err
	}
	if !slices.Contains(drives, stream.Disk) {
		return fmt.Errorf("the VM %s has no writable disk %.20q on this host", stream.UID, stream.Disk)
	}
	return nil
}

// relayIncoming connects an admitted stream to the hypervisor, until the stream ends or the host is closed. Any
// goroutine may call it.
func (v *vm) relayIncoming(ctx context.Context, target migrate.Target, stream MigrationStream, from migrate.Stream) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stopWatchingHost := context.AfterFunc(v.h.ctx, cancel)
	defer stopWatchingHost()

	if loader, ok := target.(migrate.Loader); ok {
		return loader.Load(ctx, from)
	}

	socket := driver.DiskSocket
	if stream.isMemory() {
		socket = driver.IncomingSocket
	}
	dialCtx, cancelDial := context.WithTimeout(ctx, incomingTimeout)
	to, err := driver.DialHypervisor(dialCtx, filepath.Join(v.paths.Run, socket))
	cancelDial()
	if err != nil {
		_ = from.Close()
		return fmt.Errorf("the hypervisor does not accept the guest or its disks: %w", err)
	}

	defer target.(migrate.Listener).RefreshState()
	return migrate.Relay(ctx, to, from)
}

// readShape reads the machine's shape from instance.json. Any goroutine may call it, because the
// shape is constant while the hypervisor runs.
func (v *vm) readShape() string {
	rec, err := readRecord(v.paths.State)
	if err != nil || rec == nil {
		return ""
	}
	return rec.Shape
}

// syncDisks makes an incoming guest's disks durable, before the guest is reported as Loaded.
func (v *vm) syncDisks() error {
	var failures []error
	for _, open := range v.rec.Volumes {
		if open.Writes && open.Server == "" {
			failures = append(failures, durable.SyncTree(v.h.volumes.DiskPath(open.Volume)))
		}
	}
	return errors.Join(failures...)
}
