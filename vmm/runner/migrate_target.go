package runner

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/runner/migrate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// This file is the target side of a live migration. The hypervisor starts as usual, under this
// host's lease, but waits for the guest (-S, -incoming). The record's Incoming flag forbids the
// guest to run. The flag is written before the hypervisor starts, and cleared before the guest
// resumes.

// startCommand prepares a Start or Receive, saves the machine's properties in the record, and
// returns the command for the shim.
func (v *vm) startCommand(ctx context.Context, d driver.Driver, a vmm.Action) (driver.Command, error) {
	v.rec.Secrets = a.Assignment.GetSpec().GetSecrets()
	v.rec.SecretsDue, v.rec.Resumed = len(v.rec.Secrets) > 0, a.Verb == vmm.Receive || a.Restore.GetMemory()
	fetching, cancel := v.withCancel(ctx, &v.stopStart)
	defer cancel()
	if err := v.secrets.Refresh(fetching, v.rec.Secrets); err != nil {
		return driver.Command{}, err
	}
	c, err := v.prepareStart(ctx, d, a)
	if err != nil {
		return c, err
	}
	for i := range v.rec.Volumes {
		v.rec.Volumes[i].Made = !v.rec.Incoming
	}
	if err := v.recordRunnerPaths(false); err != nil {
		return c, err
	}
	v.rec.Shape = c.Shape
	v.rec.WritableDrives = c.WritableDrives
	v.rec.BootMiB = c.BalloonMiB
	if a.Verb != vmm.Receive && !a.Restore.GetMemory() {
		v.rec.MemoryMiB = c.BalloonMiB
	}
	if err := v.rec.writeFile(v.paths.State); err != nil {
		return c, err
	}
	if v.rec.SecretsDue {
		if why := v.h.whyUnsupported(v.uid, logv1.Capability_CAPABILITY_AGENT); why != "" {
			return c, errors.New("the guest can't get its secrets: " + why)
		}
	}
	if a.Verb != vmm.Receive {
		return c, nil
	}
	r, ok := d.(driver.Receiver)
	if !ok || c.Shape == "" {
		return c, errors.New("this hypervisor can't take over a running guest")
	}
	return r.PrepareIncoming(v.dirWithUser(), c)
}

// onIncomingState handles a state change of a guest that may not run here yet. The disks are synced
// before the guest is reported as Loaded.
func (v *vm) onIncomingState(s driver.State) {
	now := map[driver.State]vmm.Incoming{driver.Waiting: vmm.Listening, driver.Paused: vmm.Loaded}[s]
	switch {
	case s == driver.Running: // without a TakeOver, this could be a second instance
		v.h.cfg.Log.Error("killing a guest that runs without permission", "vm", v.rec.Instance)
		if err := v.killInstance(v.h.ctx, v.rec.Instance); err != nil {
			v.h.cfg.Log.Error("failed to kill a guest that runs without permission", "vm", v.rec.Instance, "err", err)
		}
		v.sendReport()
	case now > v.incoming:
		if now == vmm.Loaded {
			if err := v.syncDisks(); err != nil {
				v.h.cfg.Log.Error("killing a guest that has arrived: failed to write its disks", "vm", v.rec.Instance, "err", err)
				if err := v.killInstance(v.h.ctx, v.rec.Instance); err != nil {
					v.h.cfg.Log.Error("failed to kill the guest", "vm", v.rec.Instance, "err", err)
				}
				v.sendReport()
				return
			}
			migrationStepHook(v.paths.Run, "synced")
		}
		v.incoming = now
		v.sendReport()
	}
}

// takeOver resumes a guest that has arrived, after durably clearing the incoming marks of its
// volumes and record.
func (v *vm) takeOver(ctx context.Context, i shim.Instance, a *logv1.Assignment) error {
	v.checkExit()
	if v.rec != nil && v.rec.Instance == i && !v.alive { // only its disks are here
		if err := v.h.volumes.Claim(a.GetVolumes()); err != nil {
			return err
		}
		r := *v.rec
		r.Incoming = false
		return v.replaceRecord(r)
	}
	if !v.alive {
		return errors.New("the VM can't be taken over, because it is not running")
	}
	if err := v.checkInstance(i); err != nil {
		return err
	}
	if !v.rec.Incoming {
		return nil
	}
	m, ok := v.session.(migrate.Target)
	if !ok || v.incoming != vmm.Loaded {
		return fmt.Errorf("the VM can't be taken over, because its guest has not arrived yet (%v)", v.incoming)
	}
	if err := v.h.volumes.Claim(a.GetVolumes()); err != nil {
		return err
	}
	migrationStepHook(v.paths.Run, "unmarked")
	v.rec.Incoming = false
	v.rec.setBoot(a.GetArrivingBoot())
	if err := v.rec.writeFile(v.paths.State); err != nil {
		v.rec.Incoming = true
		return err
	}
	v.h.volumes.BeginSessions(v.uid, a.GetVolumes()) // the guest's requests wait for them
	// don't measure a boot time for a migrated guest
	v.incoming = 0
	v.ready = true
	v.paused = true
	v.startedAt = time.Time{}
	migrationStepHook(v.paths.Run, "resuming")
	ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
	defer cancel()
	if err := m.ResumeIncoming(ctx); err != nil {
		return fmt.Errorf("resume the guest: %w", err) // Plan sees a paused guest and orders Resume
	}
	v.paused = false
	v.h.cfg.Log.Info("a guest has arrived, and is running", "vm", v.rec.Instance)
	return nil
}

// incomingTimeout limits connecting an incoming stream to the hypervisor.
const incomingTimeout = 10 * time.Second

// flowsStream is the MigrationStream.Disk that carries the guest's connections to services.
const flowsStream = "/flows"

// Admit checks whether this host expects a migration stream with a guest's memory or disk. The
// stream must come from the recorded source host, and the machines must be compatible. The returned
// function relays the stream to QEMU until it ends. QEMU loads the guest, but does not run it.
func (h *Host) Admit(ctx context.Context, p MigrationStream) (func(context.Context, migrate.Stream) error, error) {
	if err := storage.CheckUID(p.UID); err != nil {
		return nil, err
	}
	h.mu.Lock()
	v := h.vms[p.UID]
	h.mu.Unlock()
	if v == nil {
		return nil, fmt.Errorf("this host does not expect a guest of the VM %s", p.UID)
	}
	type answer struct {
		m   migrate.Target
		err error
	}
	admitted := make(chan answer, 1)
	if !v.q.push(func() {
		m, err := v.admitStream(p)
		admitted <- answer{m, err}
	}) {
		return nil, vmm.ErrSuperseded
	}
	var m migrate.Target
	select {
	case a := <-admitted:
		if a.err != nil {
			return nil, a.err
		}
		m = a.m
	case <-ctx.Done():
		v.q.push(func() {
			if a := <-admitted; a.err == nil && p.Disk == "" { // undo the admission: the caller is gone
				v.receiving = false
			}
		})
		return nil, ctx.Err()
	}
	if p.Disk == flowsStream {
		return func(ctx context.Context, from migrate.Stream) error { return h.router.ReceiveFlows(ctx, p.UID, from) }, nil
	}
	gone := func() { v.q.push(func() { v.receiving = false }) }
	socket := driver.IncomingSocket
	if p.Disk != "" {
		gone = func() {}
		socket = driver.DiskSocket
	}
	version, err := m.QueryVersion(ctx)
	if err == nil {
		err = migrate.CompareShapes(p.Shape, migrate.ShapeWith(version, v.readShape()))
	}
	if err == nil && p.Disk != "" {
		err = m.ExportDisk(ctx, p.Disk)
	}
	if err != nil {
		gone()
		return nil, err
	}
	return func(ctx context.Context, from migrate.Stream) error {
		defer gone()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(h.ctx, cancel)()
		dialCtx, cancelDial := context.WithTimeout(ctx, incomingTimeout)
		to, err := driver.DialHypervisor(dialCtx, filepath.Join(v.paths.Run, socket))
		cancelDial()
		if err != nil {
			from.Close()
			return fmt.Errorf("the hypervisor does not accept the guest or its disks: %w", err)
		}
		defer m.RefreshState()
		return migrate.Relay(ctx, to, from)
	}, nil
}

// admitStream checks that the instance is waiting for this stream. Only one memory stream is
// admitted at a time.
func (v *vm) admitStream(p MigrationStream) (migrate.Target, error) {
	v.checkExit()
	m, ok := v.session.(migrate.Target)
	switch {
	case v.rec == nil || !v.alive || !ok || !v.rec.Incoming || v.rec.Instance.Index != p.Migration:
		return nil, fmt.Errorf("this host does not expect a guest of the VM %s by migration %d", p.UID, p.Migration)
	case p.Node != v.rec.SourceNode:
		return nil, fmt.Errorf("this host expects the guest of the VM %s from node %d, not from node %d", p.UID, v.rec.SourceNode, p.Node)
	case p.Disk == flowsStream:
		return m, nil
	case v.incoming == vmm.Loaded || v.receiving:
		return nil, fmt.Errorf("the guest of the VM %s has arrived already, or is on its way", p.UID)
	case p.Disk != "" && v.rec.Nix == nil && !slices.Contains(v.rec.WritableDrives, p.Disk): // the session of a Nix VM checks its drives
		return nil, fmt.Errorf("the VM %s has no writable disk %.20q on this host", p.UID, p.Disk)
	}
	v.receiving = p.Disk == ""
	return m, nil
}

// readShape reads the machine's shape from instance.json. Any goroutine may call it, because the
// shape is constant while the hypervisor runs.
func (v *vm) readShape() string {
	r, err := readRecord(v.paths.State)
	if err != nil || r == nil {
		return ""
	}
	return r.Shape
}

// syncDisks makes an incoming guest's disks durable, before the guest is reported as Loaded.
func (v *vm) syncDisks() error {
	var all []error
	for _, o := range v.rec.Volumes {
		if o.Writes && o.Server == "" {
			all = append(all, durable.SyncTree(v.h.volumes.DiskPath(o.Volume)))
		}
	}
	return errors.Join(all...)
}
