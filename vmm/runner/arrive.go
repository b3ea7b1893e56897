package runner

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// This file is the target side of a live migration. The hypervisor starts as usual, under this
// host's lease, but waits for the guest (-S, -incoming). The record's Incoming flag forbids the
// guest to run. The flag is written before the hypervisor starts, and cleared before the guest
// resumes.

// receiver is a driver that can start a hypervisor as a migration target.
type receiver interface {
	prepareIncoming(context.Context, place, shim.Instance, command) (command, error)
}

// startCommand prepares a Start or Receive, saves the machine's properties in the record, and
// returns the command for the shim.
func (v *vm) startCommand(ctx context.Context, d driver, a vmm.Action) (command, error) {
	c, err := v.prepareStart(ctx, d, a)
	if err != nil {
		return c, err
	}
	v.rec.markMadeDisks(v.paths.state)
	v.rec.Shape, v.rec.Written, v.rec.BootMiB = c.shape, c.writableDrives, c.balloon
	if a.Verb != vmm.Receive && !a.Restore.GetMemory() && !v.rec.Warming {
		v.rec.MemoryMiB = c.balloon
	}
	if err := v.rec.writeFile(v.paths.state); err != nil {
		return c, err
	}
	if a.Verb != vmm.Receive {
		return c, nil
	}
	r, ok := d.(receiver)
	if !ok || c.shape == "" {
		return c, errors.New("this hypervisor can't take over a running guest")
	}
	return r.prepareIncoming(ctx, v.placeWithUser(), a.Instance, c)
}

// onIncomingState handles a state change of a guest that may not run here yet. The disks are synced
// before the guest is reported as Loaded.
func (v *vm) onIncomingState(s guestState) {
	now := map[guestState]vmm.Incoming{waiting: vmm.Listening, paused: vmm.Loaded}[s]
	switch {
	case s == running: // without a TakeOver, this could be a second copy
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
			moveStepHook(v.paths.run, "synced")
		}
		v.incoming = now
		v.sendReport()
	}
}

// takeOver resumes a guest that has arrived, after durably clearing the incoming marks of its
// volumes and record.
func (v *vm) takeOver(ctx context.Context, i shim.Instance) error {
	v.checkExit()
	if v.rec != nil && v.rec.Instance == i && i.Attempt == 0 { // only its disks have arrived
		r := *v.rec
		r.Incoming = false
		return v.replaceRecord(r)
	}
	if !v.alive {
		return errors.New("it can't be taken over, because it is not running")
	}
	if err := v.checkInstance(i); err != nil {
		return err
	}
	if !v.rec.Incoming {
		return nil
	}
	m, ok := v.session.(mover)
	if !ok || v.incoming != vmm.Loaded {
		return fmt.Errorf("it can't be taken over, because its guest has not arrived yet (%v)", v.incoming)
	}
	if err := v.h.volumes.markAllArrived(v.rec.Volumes, v.rec.Instance.Index); err != nil {
		return err
	}
	moveStepHook(v.paths.run, "unmarked")
	v.rec.Incoming = false
	if err := v.rec.writeFile(v.paths.state); err != nil {
		v.rec.Incoming = true
		return err
	}
	v.incoming, v.ready, v.paused, v.startedAt = 0, true, true, time.Time{} // don't measure a boot time for a migrated guest
	moveStepHook(v.paths.run, "landing")
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := m.resumeIncoming(ctx); err != nil {
		return fmt.Errorf("resume the guest: %w", err) // Plan sees a paused guest and orders Resume
	}
	v.paused = false
	v.h.cfg.Log.Info("a guest has arrived, and is running", "vm", v.rec.Instance)
	return nil
}

// arriveTimeout limits connecting an incoming stream to the hypervisor.
const arriveTimeout = 10 * time.Second

// Admit checks whether this host expects a migration stream with a guest's memory or disk. The
// stream must come from the recorded source host, and the machines must be compatible. The returned
// function relays the stream to QEMU until it ends. QEMU loads the guest, but does not run it.
func (h *Host) Admit(ctx context.Context, p Passage) (func(context.Context, Stream) error, error) {
	if err := checkUID(p.UID); err != nil {
		return nil, err
	}
	h.mu.Lock()
	v := h.vms[p.UID]
	h.mu.Unlock()
	if v == nil {
		return nil, fmt.Errorf("this host does not expect a guest of the VM %s", p.UID)
	}
	type answer struct {
		m   mover
		err error
	}
	looked := make(chan answer, 1)
	if !v.q.push(func() {
		m, err := v.admitStream(p)
		looked <- answer{m, err}
	}) {
		return nil, errSuperseded
	}
	var m mover
	select {
	case a := <-looked:
		if a.err != nil {
			return nil, a.err
		}
		m = a.m
	case <-ctx.Done():
		v.q.push(func() {
			if a := <-looked; a.err == nil && p.Disk == "" { // undo the admission: the caller is gone
				v.arriving = false
			}
		})
		return nil, ctx.Err()
	}
	gone, socket := func() { v.q.push(func() { v.arriving = false }) }, incomingSocket
	if p.Disk != "" {
		gone, socket = func() {}, diskSocket
	}
	version, err := m.queryVersion(ctx)
	if err == nil {
		err = compareShapes(p.Shape, shapeWith(version, v.readShape()))
	}
	if err == nil && p.Disk != "" {
		err = m.exportDisk(ctx, p.Disk)
	}
	if err != nil {
		gone()
		return nil, err
	}
	return func(ctx context.Context, from Stream) error {
		defer gone()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(h.ctx, cancel)()
		meeting, met := context.WithTimeout(ctx, arriveTimeout)
		to, err := dialHypervisor(meeting, filepath.Join(v.paths.run, socket))
		met()
		if err != nil {
			from.Close()
			return fmt.Errorf("its hypervisor does not accept the guest or its disks: %w", err)
		}
		defer m.refreshState()
		return relayStreams(ctx, to, from)
	}, nil
}

// admitStream checks that the instance is waiting for this stream. Only one memory stream is
// admitted at a time.
func (v *vm) admitStream(p Passage) (mover, error) {
	v.checkExit()
	m, ok := v.session.(mover)
	switch {
	case v.rec == nil || !v.alive || !ok || !v.rec.Incoming || v.rec.Instance.Index != p.Migration:
		return nil, fmt.Errorf("this host does not expect a guest of the VM %s by migration %d", p.UID, p.Migration)
	case p.Node != v.rec.From:
		return nil, fmt.Errorf("this host expects the guest of the VM %s from node %d, not from node %d", p.UID, v.rec.From, p.Node)
	case v.incoming == vmm.Loaded || v.arriving:
		return nil, fmt.Errorf("the guest of the VM %s has arrived already, or is on its way", p.UID)
	case p.Disk != "" && v.rec.Nix == nil && !slices.Contains(v.rec.Written, p.Disk): // nixLive.exportDisk checks the drives of a Nix VM
		return nil, fmt.Errorf("the VM %s has no writable disk %.20q on this host", p.UID, p.Disk)
	}
	v.arriving = p.Disk == ""
	return m, nil
}

// readShape reads the machine's shape from instance.json. Any goroutine may call it, because the
// shape is constant while the hypervisor runs.
func (v *vm) readShape() string {
	r, err := readRecord(v.paths.state)
	if err != nil || r == nil {
		return ""
	}
	return r.Shape
}
