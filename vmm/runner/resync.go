package runner

import (
	"context"
	"time"

	"github.com/blixard/blixard/vmm/guest/agent"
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
	if v.rec.ResyncName == "" || v.resyncing || !v.ready || v.paused {
		return
	}
	v.resyncing = true
	name := v.rec.ResyncName
	i := v.rec.Instance
	nets := v.rec.Nets
	v.h.workers.Go(func() {
		ctx, cancel := context.WithTimeout(v.h.ctx, resyncTimeout)
		defer cancel()
		step, err := v.h.agents.NotifyRestored(ctx, v.paths.Run,
			agent.Restored{Name: name, UID: i.UID, Attempt: uint64(i.Attempt), Nets: nets})
		if v.h.ctx.Err() != nil {
			return // the next daemon repeats the resync
		}
		v.q.push(func() {
			v.resyncing = false
			switch {
			case v.rec == nil || v.rec.ResyncName == "":
				return
			case v.rec.Instance != i:
				v.resyncGuest() // a newer instance needs its own resync
				return
			case err != nil:
				v.h.cfg.Log.Warn("failed to set the clock of a paused or restored guest, and to seed its random numbers", "vm", i, "err", err)
			default:
				v.h.cfg.Log.Info("set the clock of a paused or restored guest", "vm", i, "step", step)
			}
			v.rec.ResyncName = ""
			v.saveRecord()
		})
	})
}
