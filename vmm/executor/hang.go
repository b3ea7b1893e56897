package executor

import (
	"context"
	"errors"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage"
)

// When the disk of the host hangs, so does each queue that touches it. The code in this file uses no queue, and touches a
// file outside of the run directory only in its probes, or if that directory is lost.

// watchDisk keeps HostFacts.disk_hangs up to date, until the host is closed.
func (h *Host) watchDisk() {
	storage.WatchDisk(h.ctx, h.volumes.Dir(), func(hangs bool) {
		// The log may be on the same disk, so the cluster comes first.
		h.updateFacts(func(facts *logv1.HostFacts) { facts.DiskHangs = hangs })
		if hangs {
			go h.cfg.Log.Error("the disk does not respond: no VMs are placed on this host", "dir", h.volumes.Dir())
		} else {
			go h.cfg.Log.Info("the disk responds again")
		}
	})
}

// testDisk executes a TestDisk. It may hang, so it needs a goroutine that Close does not wait for.
func (h *Host) testDisk() {
	dir := h.volumes.Dir()
	err := storage.WriteProbe(dir)

	// The guest brings its shortage along: just above the threshold, its next writes would pause it here too.
	shortage := storage.MeasureShortage(vfs.OS, dir, &logv1.DiskShortage{})

	condition := vmm.DiskHasSpace
	if err != nil {
		condition = vmm.DiskFails
	} else if shortage != nil {
		condition = vmm.DiskLacksSpace
	}
	if h.ctx.Err() == nil {
		h.sendObservation(vmm.Observed{Disk: condition})
	}
}

// startAbandon executes an Abandon beside the VM's queue.
func (h *Host) startAbandon(a vmm.Action) {
	h.withVM(a.Instance.UID, func(v *vm) bool {
		v.cancelSuperseded(vmm.Kill)
		h.workers.Go(func() { v.runAbandon(a) })
		return true
	})
}

// runAbandon executes an Abandon and reports its result. Any goroutine may call it.
func (v *vm) runAbandon(action vmm.Action) {
	begin := time.Now()
	err := v.abandon(action)

	done := vmm.Done{Action: action.ID, UID: v.uid}
	if err != nil {
		done.Err = err.Error()
	}
	v.h.sendObservation(vmm.Observed{Done: []vmm.Done{done}})

	v.h.reportAnswered(action.Verb, begin, err)
	v.h.warnIfError("failed to abandon a VM; trying again", err)
}

// errAbandoned refuses a start that was stuck in the VM's queue while the VM has left the host.
var errAbandoned = errors.New("the VM has left this host during its start")

// abandon kills the VM, and voids the starts that were requested earlier. Any goroutine may call it.
func (v *vm) abandon(a vmm.Action) error {
	v.spawning.Lock()
	defer v.spawning.Unlock()
	v.abandonedBy = a.ID
	if err := shimclient.Halt(v.paths.Run); err != nil {
		return err
	}
	if !v.wasSpawned || v.hasRunLock() {
		return nil
	}

	// The run directory is lost, so Halt has found nothing to kill. Only the disk can show the end, even if that hangs.
	if err := v.killStrays(); err != nil {
		return err
	}
	return v.findTraces().CheckNoProcess()
}

// spawnUnlessAbandoned starts a shim, unless an Abandon has overtaken the action.
func (v *vm) spawnUnlessAbandoned(ctx context.Context, a vmm.Action, start shim.Start) (*shimclient.Shim, error) {
	v.spawning.Lock()
	defer v.spawning.Unlock()
	if a.ID < v.abandonedBy {
		return nil, errAbandoned
	}
	v.wasSpawned = true
	return v.h.cfg.Spawner.Spawn(ctx, v.paths.Run, start)
}
