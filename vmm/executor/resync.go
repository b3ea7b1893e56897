package executor

import (
	"context"
	"time"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/shim"
)

// A guest cannot detect that it was restored from saved memory. The clock is behind, and all guests
// from one snapshot generate the same random numbers. So the host sends the agent the time, a random
// seed and the VM's identity as soon as the guest runs. This resync runs outside the VM's queue, may
// be repeated, and is skipped without an agent. A guest is also resynced after a pause, to correct
// its clock.

// resyncTimeout is how long a resync waits for the agent.
const resyncTimeout = 30 * time.Second

// resyncAfterPause schedules a resync, because the guest's clock stopped during the pause.
func (v *vm) resyncAfterPause() {
	if v.rec.ResyncName == "" && v.rec.Name != "" {
		v.rec.ResyncName = v.rec.Name
		v.saveRecord()
	}
	v.resyncGuest()
}

// resyncGuest starts a pending resync in the background, if the guest is running.
func (v *vm) resyncGuest() {
	isDue := v.rec.ResyncName != "" && !v.resyncing
	if !isDue || !v.isGuestRunning() {
		return
	}

	v.resyncing = true
	instance := v.rec.Instance
	identity := agent.Restored{Name: v.rec.ResyncName, UID: instance.UID, Attempt: uint64(instance.Attempt), Nets: v.rec.Nets}
	begin := time.Now()
	v.h.workers.Go(func() {
		ctx, cancel := context.WithTimeout(v.h.ctx, resyncTimeout)
		defer cancel()
		step, err := v.h.agents.NotifyRestored(ctx, v.paths.Run, identity)
		if v.h.ctx.Err() != nil {
			return // the next daemon repeats the resync
		}
		v.q.push(func() { v.finishResync(instance, begin, step, err) })
	})
}

// finishResync records the end of a resync, which has moved the clock of an instance by step. A failure is not retried.
func (v *vm) finishResync(instance shim.Instance, begin time.Time, step time.Duration, err error) {
	v.resyncing = false
	if v.rec == nil || v.rec.ResyncName == "" {
		return
	}
	if v.rec.Instance != instance {
		v.resyncGuest() // a newer instance needs its own resync
		return
	}

	// Even after a success, the guest may have received the time from before its suspension.
	if v.suspension.overlaps(begin) {
		v.resyncGuest() // or after the thaw
		return
	}

	if err != nil {
		v.h.cfg.Log.Warn("failed to set the clock of a paused or restored guest, and to seed its random numbers", "vm", instance, "err", err)
	} else {
		v.h.cfg.Log.Info("set the clock of a paused or restored guest", "vm", instance, "step", step)
	}
	v.rec.ResyncName = ""
	v.saveRecord()
}
