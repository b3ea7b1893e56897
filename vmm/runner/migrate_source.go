package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/runner/migrate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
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

var (
	// errNotOwner rejects an action on a guest that is migrating, or was handed over.
	errNotOwner    = errors.New("this host may not run its guest, which belongs to another host")
	errNoMigration = errors.New("this host can't send guests to other hosts")
)

// outgoingMigration is an outgoing migration. The transfer runs in its own goroutine, and finishSend handles
// the result in the VM's queue.
type outgoingMigration struct {
	migration uint64
	instance  shim.Instance
	ctx       context.Context
	cancel    context.CancelFunc
	done      chan struct{} // closed when err is set
	err       error
}

const progressInterval = 2 * time.Second

// migrationStepHook is called with the VM's run directory at each step of a migration. Tests use it to
// inject faults.
var migrationStepHook = func(run, name string) {}

// startSend starts an outgoing migration in the background.
func (v *vm) startSend(a vmm.Action) error {
	v.checkExit()
	if a.Assignment.GetMigration().GetOffline() {
		return v.handOverVolumes(a)
	}
	if !v.alive {
		return errors.New("the VM can't be sent, because it is not running")
	}
	if err := v.checkInstance(a.Instance); err != nil {
		return err
	}
	order := a.Assignment.GetMigration()
	if v.rec.HandedOver != 0 || v.sending != nil && v.sending.migration == order.GetId() {
		return nil
	}
	if err := v.checkOpenSizes(); err != nil {
		return fmt.Errorf("the VM can't be sent: %w", err)
	}
	m, ok := v.session.(migrate.Migrator)
	switch {
	case order.GetId() == 0 || order.GetPeerAddress() == "":
		return errors.New("the VM can't be sent, because the target host is not known")
	case v.sending != nil:
		return fmt.Errorf("the VM is already being sent by another migration (%d)", v.sending.migration)
	case v.rec.Incoming:
		return errNotOwner
	case !ok || v.rec.Shape == "":
		return errors.New("the VM can't be sent, because its hypervisor or its devices don't support live migration")
	case v.h.cfg.OpenMigration == nil:
		return errNoMigration
	}

	// After a restore of the cluster, the labels must show that the target may have newer data.
	if err := v.h.volumes.Claim(a.Assignment.Volumes); err != nil {
		return fmt.Errorf("the VM can't be sent: %w", err)
	}

	l := &outgoingMigration{migration: order.Id, instance: a.Instance, done: make(chan struct{})}
	l.ctx, l.cancel = context.WithCancel(v.h.ctx)
	v.sending = l
	v.outgoing = vmm.Outgoing{Migration: order.Id}
	shape := v.rec.Shape
	p := MigrationStream{Node: order.PeerNodeId, Address: order.PeerAddress, UID: v.uid, Migration: order.Id}
	source := migrate.NewSource(m, migrate.Config{
		Alive: v.mayBeAlive, Socket: v.paths.OutgoingPath(), Drives: v.rec.WritableDrives,
		OpenStream: func(ctx context.Context, drive string) (migrate.Stream, error) {
			version, err := m.QueryVersion(ctx)
			if err != nil {
				return nil, err
			}
			p := p
			p.Shape = migrate.ShapeWith(version, shape)
			p.Disk = drive
			return v.h.cfg.OpenMigration(ctx, p)
		},
		RecordOffer: func(ctx context.Context) error {
			p := p
			p.Disk = flowsStream
			err := v.h.router.SendFlows(ctx, v.uid, func(ctx context.Context) (router.Stream, error) { return v.h.cfg.OpenMigration(ctx, p) })
			v.h.warnIfError("failed to move a guest's connections to services", err)
			return v.recordOffer(ctx, l)
		},
		OnProgress: v.progressReporter(l),
		OnStep:     func(name string) { migrationStepHook(v.paths.Run, name) },
	})
	v.h.workers.Go(func() {
		defer l.cancel()
		l.err = source.Run(l.ctx)
		close(l.done)
		v.q.push(func() { v.finishSend(l) })
	})
	return nil
}

// mayBeAlive reports whether the host is open and the VM may have a process. Any goroutine may call
// it.
func (v *vm) mayBeAlive() bool { return v.h.ctx.Err() == nil && !shimclient.Dead(v.paths.Run) }

// progressReporter returns a function that reports a migration's progress, at most once per
// progressInterval.
func (v *vm) progressReporter(l *outgoingMigration) func(migrate.Progress) {
	var last time.Time
	return func(m migrate.Progress) {
		if time.Since(last) < progressInterval {
			return
		}
		last = time.Now()
		v.q.push(func() {
			if v.sending != l {
				return
			}
			v.outgoing.SentBytes = m.SentBytes
			v.outgoing.LeftBytes = m.RemainingBytes
			v.outgoing.ExpectedDowntimeMs = uint32(min(max(m.ExpectedDowntimeMs, 0), 1<<31))
			v.sendReport()
		})
	}
}

// recordOffer durably records that the guest may leave, before the switchover. The call comes from
// outside the VM's queue, and waits for it.
func (v *vm) recordOffer(ctx context.Context, l *outgoingMigration) error {
	recorded := make(chan error, 1)
	if !v.q.push(func() {
		if v.sending != l || l.ctx.Err() != nil {
			recorded <- vmm.ErrSuperseded
			return
		}
		if err := v.checkOpenSizes(); err != nil { // a file may have shrunk during the transfer
			recorded <- err
			return
		}
		v.rec.Offered = l.migration
		err := v.rec.writeFile(v.paths.State)
		if err != nil {
			v.rec.Offered = 0
		}
		recorded <- err
	}) {
		return vmm.ErrSuperseded
	}
	select {
	case err := <-recorded:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// finishSend records and reports the result of an outgoing migration.
func (v *vm) finishSend(l *outgoingMigration) {
	if v.sending != l || v.h.ctx.Err() != nil {
		return
	}
	v.sending = nil
	if v.rec == nil || v.rec.Instance != l.instance {
		return
	}
	if l.err == nil {
		v.recordHandover(l.migration)
		return
	}
	v.clearOffer()
	v.outgoing = vmm.Outgoing{Migration: l.migration, Failed: true, Message: l.err.Error()}
	v.checkExit()
	v.sendReport()
}

// recordHandover durably records that the guest has left, and only then reports it. A failed write
// is retried every second, while the guest runs on neither host.
func (v *vm) recordHandover(migration uint64) {
	v.h.volumes.CloseSessions(v.uid) // so that the target's sessions compare nothing
	v.checkExit()
	if !v.alive || v.rec.HandedOver != 0 {
		// An instance that has exited was reported as Down, and may be restarted here soon. So it must not
		// be handed over any more.
		v.sendReport()
		return
	}
	v.rec.setBoot(v.bootWatcher.readNewest(v.h.ctx)) // the target gets this report, and not the console
	v.rec.HandedOver = migration
	if err := v.rec.writeFile(v.paths.State); err != nil {
		v.rec.HandedOver = 0
		v.h.cfg.Log.Error("failed to record that a guest was handed over; trying again", "vm", v.rec.Instance, "err", err)
		instance := v.rec.Instance
		time.AfterFunc(time.Second, func() {
			v.q.push(func() {
				if v.rec != nil && v.rec.Instance == instance && v.alive {
					v.recordHandover(migration)
				}
			})
		})
		return
	}
	v.outgoing = vmm.Outgoing{}
	v.ready = true
	v.paused = true
	v.h.cfg.Log.Info("a guest was handed over", "vm", v.rec.Instance, "migration", migration)
	v.sendReport()
}

// clearOffer records that the guest has not left.
func (v *vm) clearOffer() {
	if v.rec.Offered == 0 {
		return
	}
	v.rec.Offered = 0
	v.saveRecord()
}

// cancelSend cancels an outgoing migration, and returns nil only if the guest certainly stays here.
// If the hypervisor does not respond within driver.RequestTimeout, the outcome is unknown and the result is
// an error.
func (v *vm) cancelSend(i shim.Instance) error {
	l := v.sending
	if l != nil {
		if err := v.checkInstance(i); err != nil {
			return err
		}
		l.cancel()
		select {
		case <-l.done:
			v.finishSend(l)
		case <-time.After(driver.RequestTimeout):
			return errors.New("the hypervisor has not reported whether the guest has left")
		}
	}
	switch {
	case v.rec == nil || v.rec.Instance != i:
		return nil
	case v.rec.HandedOver != 0:
		return fmt.Errorf("the VM was handed over by migration %d", v.rec.HandedOver)
	case v.rec.Offered != 0 && v.alive:
		return errors.New("the hypervisor has not reported yet whether the guest has left")
	}
	v.outgoing = vmm.Outgoing{}
	return nil
}
