package executor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// MigrationStream identifies one stream of a live migration: the guest's memory, or one disk.
type MigrationStream struct {
	// Node and Address identify the peer: the target for Config.OpenMigration, the source for Admit.
	Node    uint64
	Address string
	// UID is the VM's uid. Migration is the migration's id, which is also the target instance's index.
	UID       string
	Migration uint64
	// Shape describes the source machine, which the target must match.
	Shape string
	// Disk is the drive that the stream copies, or "" for the guest's memory.
	Disk string
}

var errNoMigration = errors.New("this host can't send guests to other hosts")

// outgoingMigration is an outgoing migration. The transfer runs in its own goroutine, and finishSend handles
// the result in the VM's queue.
type outgoingMigration struct {
	migration uint64
	instance  shim.Instance
	ctx       context.Context
	cancel    context.CancelFunc
	done      chan struct{} // closed when err is set
	err       error
	pausedAt  time.Time // when the transfer has paused the guest
}

const progressInterval = 2 * time.Second

// migrationStepHook is called with the VM's run directory at each step of a migration. Tests use it to
// inject faults.
var migrationStepHook = func(run, name string) {}

// startSend starts an outgoing migration in the background.
func (v *vm) startSend(action vmm.Action) error {
	v.checkExit()
	if action.Assignment.GetMigration().GetOffline() {
		return v.handOverVolumes(action)
	}

	if !v.alive {
		return errors.New("the VM can't be sent, because it is not running")
	}
	if err := v.checkInstance(action.Instance); err != nil {
		return err
	}

	// A repeated Send succeeds without another transfer.
	task := action.Assignment.GetMigration()
	isInProgress := v.sending != nil && v.sending.migration == task.GetId()
	if isInProgress || v.rec.HandedOver != 0 {
		return nil
	}

	origin, err := v.checkSendable(task)
	if err != nil {
		return err
	}

	// After a restore of the cluster, the labels must show that the target may have newer data.
	if err := v.h.volumes.Claim(action.Assignment.Volumes); err != nil {
		return fmt.Errorf("the VM can't be sent: %w", err)
	}

	send := &outgoingMigration{migration: task.Id, instance: action.Instance, done: make(chan struct{})}
	send.ctx, send.cancel = context.WithCancel(v.h.ctx)
	v.sending = send
	v.outgoing = vmm.Outgoing{Migration: task.Id}

	target := MigrationStream{Node: task.PeerNodeId, Address: task.PeerAddress, UID: v.uid, Migration: task.Id}
	transfer := v.newTransfer(origin, send, target)
	v.h.workers.Go(func() {
		defer send.cancel()
		send.err = transfer(send.ctx)
		close(send.done)
		v.q.push(func() { v.finishSend(send) })
	})
	return nil
}

// checkSendable returns the monitor that can send the live guest, or why the guest can't be sent.
func (v *vm) checkSendable(task *logv1.MigrationTask) (migrate.Origin, error) {
	if err := v.checkOpenSizes(); err != nil {
		return nil, fmt.Errorf("the VM can't be sent: %w", err)
	}

	origin, canMigrate := v.monitor.(migrate.Origin)
	switch {
	case task.GetId() == 0 || task.GetPeerAddress() == "":
		return nil, errors.New("the VM can't be sent, because the target host is not known")
	case v.sending != nil:
		return nil, fmt.Errorf("the VM is already being sent by another migration (%d)", v.sending.migration)
	case v.rec.Incoming:
		return nil, vmrecord.ErrNotOwner
	case !canMigrate || v.rec.Shape == "":
		return nil, errors.New("the VM can't be sent, because its hypervisor or its devices don't support live migration")
	case v.h.cfg.OpenMigration == nil:
		return nil, errNoMigration
	}
	return origin, nil
}

// listDrivesFunc returns the hypervisor's names of the drives that a live migration copies. Any goroutine may call it.
type listDrivesFunc func(context.Context) ([]string, error)

// drivesToCopy returns the listDrivesFunc of the live instance.
func (v *vm) drivesToCopy() listDrivesFunc {
	if v.rec.Nix == nil {
		drives := v.rec.WritableDrives
		return func(context.Context) ([]string, error) { return drives, nil }
	}

	lister, canList := v.monitor.(migrate.DriveLister)
	runner := v.rec.Nix.Booted
	return func(ctx context.Context) ([]string, error) {
		if !canList {
			return nil, errors.New("the hypervisor does not list the guest's disks: move the VM with --offline")
		}
		drives, err := lister.ListDrives(ctx)
		if err != nil {
			return nil, err
		}
		return microvm.DrivesToCopy(v.paths, runner, drives)
	}
}

// newTransfer returns the transfer of an outgoing migration. Its callbacks run outside of the VM's queue.
func (v *vm) newTransfer(origin migrate.Origin, send *outgoingMigration, target MigrationStream) func(context.Context) error {
	shape := v.rec.Shape
	openStream := func(ctx context.Context, drive string) (migrate.Stream, error) {
		version, err := origin.QueryVersion(ctx)
		if err != nil {
			return nil, err
		}
		stream := target
		stream.Shape = migrate.ShapeWith(version, shape)
		stream.Disk = drive
		return v.h.cfg.OpenMigration(ctx, stream)
	}

	cfg := migrate.Config{
		Alive:      v.mayBeAlive,
		Socket:     v.paths.OutgoingPath(),
		ListDrives: v.drivesToCopy(),
		OpenStream: openStream,
		RecordOffer: func(ctx context.Context) error {
			v.h.sendFlows(ctx, target)
			return v.recordOffer(ctx, send)
		},
		OnProgress: v.progressReporter(send),
		OnStep:     func(name string) { migrationStepHook(v.paths.Run, name) },
	}

	sender, isSender := origin.(migrate.Sender)
	if !isSender {
		return migrate.NewSource(origin.(migrate.Migrator), cfg).Run
	}

	volumes := slices.Clone(v.rec.Volumes)
	recordOffer := cfg.RecordOffer
	cfg.RecordOffer = func(ctx context.Context) error {
		if err := v.h.syncCopies(ctx, volumes); err != nil {
			return err
		}
		return recordOffer(ctx)
	}
	return func(ctx context.Context) error { return sender.Send(ctx, cfg) }
}

// syncCopies makes the writes of a paused guest durable on all in-sync copies of its volumes.
func (h *Host) syncCopies(ctx context.Context, volumes []storage.OpenVolume) error {
	for _, open := range volumes {
		if open.Server == "" {
			continue
		}
		if err := h.servers.Sync(ctx, open.Server); err != nil {
			return fmt.Errorf("sync the disk %s: %w", open.Disk, err)
		}
	}
	return nil
}

// sendFlows passes a guest's translated connections to the target. A failure does not end the migration.
func (h *Host) sendFlows(ctx context.Context, stream MigrationStream) {
	stream.Disk = flowsStream
	open := func(ctx context.Context) (router.Stream, error) { return h.cfg.OpenMigration(ctx, stream) }
	h.warnIfError("failed to move a guest's connections", h.router.SendFlows(ctx, stream.UID, open))
}

// mayBeAlive reports whether the host is open and the VM may have a process. Any goroutine may call
// it.
func (v *vm) mayBeAlive() bool { return v.h.ctx.Err() == nil && v.findTraces().MayHaveProcess() }

// progressReporter returns a function that reports a migration's progress, at most once per
// progressInterval.
func (v *vm) progressReporter(send *outgoingMigration) func(migrate.Progress) {
	var lastReport time.Time
	return func(progress migrate.Progress) {
		if progress.Phase == migrate.PreSwitchover && send.pausedAt.IsZero() {
			send.pausedAt = time.Now()
		}
		if time.Since(lastReport) < progressInterval {
			return
		}
		lastReport = time.Now()

		v.q.push(func() {
			if v.sending != send {
				return
			}
			v.outgoing.SentBytes = progress.SentBytes
			v.outgoing.LeftBytes = progress.RemainingBytes
			downtimeMs := max(progress.ExpectedDowntimeMs, 0)
			v.outgoing.ExpectedDowntimeMs = uint32(min(downtimeMs, 1<<31))
			v.sendReport()
		})
	}
}

// recordOffer durably records that the guest may leave, before the switchover. The call comes from
// outside the VM's queue, and waits for it.
func (v *vm) recordOffer(ctx context.Context, send *outgoingMigration) error {
	return v.q.call(ctx, vmm.ErrSuperseded, func() error {
		if v.sending != send || send.ctx.Err() != nil {
			return vmm.ErrSuperseded
		}
		if err := v.checkOpenSizes(); err != nil { // a file may have shrunk during the transfer
			return err
		}

		pausedMs := uint32(time.Since(send.pausedAt).Milliseconds())
		return v.rec.Offer(send.migration, pausedMs, v.storeRecord)
	})
}

// finishSend records and reports the result of an outgoing migration.
func (v *vm) finishSend(send *outgoingMigration) {
	if v.sending != send || v.h.ctx.Err() != nil {
		return
	}
	v.sending = nil
	if v.rec == nil || v.rec.Instance != send.instance {
		return
	}

	if send.err == nil {
		v.recordHandover(send.migration)
		return
	}

	v.withdrawOffer()
	v.outgoing = vmm.Outgoing{Migration: send.migration, Failed: true, Message: send.err.Error()}
	v.checkExit()
	v.sendReport()
}

// recordHandover durably records that the guest has left, and only then reports it. A failed write
// is retried every second, while the guest runs on neither host.
func (v *vm) recordHandover(migration uint64) {
	v.checkExit()
	if v.alive {
		v.rec.setBoot(v.bootWatcher.readNewest(v.h.ctx)) // the target gets this report, and not the console
	}

	err := v.rec.HandOver(migration, v.storeRecord)
	if errors.Is(err, vmrecord.ErrNotOffered) { // the instance has ended, or was handed over already
		v.sendReport()
		return
	}
	if err != nil {
		v.h.cfg.Log.Error("failed to record that a guest was handed over; trying again", "vm", v.rec.Instance, "err", err)
		v.retryHandover(migration)
		return
	}

	// After this, the target's replication sessions compare nothing. The record comes first, because a guest without
	// sessions can't continue here.
	v.h.volumes.CloseReplicationSessions(v.uid)

	v.outgoing = vmm.Outgoing{}
	v.ready = true
	v.paused = true
	v.h.cfg.Log.Info("a guest was handed over", "vm", v.rec.Instance, "migration", migration)
	v.sendReport()
}

// retryHandover calls recordHandover after a second, if the instance is still alive then.
func (v *vm) retryHandover(migration uint64) {
	instance := v.rec.Instance
	retry := func() {
		if v.isAliveAs(instance) {
			v.recordHandover(migration)
		}
	}
	time.AfterFunc(time.Second, func() { v.q.push(retry) })
}

// withdrawOffer records that the guest has not left.
func (v *vm) withdrawOffer() {
	if v.rec.WithdrawOffer() {
		v.saveRecord()
	}
}

// cancelSend cancels an outgoing migration, and returns nil only if the guest certainly stays here.
// If the hypervisor does not respond within driver.RequestTimeout, the outcome is unknown and the result is
// an error.
func (v *vm) cancelSend(instance shim.Instance) error {
	if send := v.sending; send != nil {
		if err := v.checkInstance(instance); err != nil {
			return err
		}
		send.cancel()
		select {
		case <-send.done:
			v.finishSend(send)
		case <-time.After(driver.RequestTimeout):
			return errors.New("the hypervisor has not reported whether the guest has left")
		}
	}

	if err := v.rec.core().CheckStays(instance, v.alive); err != nil {
		return err
	}
	if v.rec != nil && v.rec.Instance == instance {
		v.outgoing = vmm.Outgoing{}
	}
	return nil
}
