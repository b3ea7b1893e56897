package runner

import (
	"context"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guestconn"
)

// resyncAfterPause schedules a resync, because the guest's clock stopped during the pause.
func (v *vm) resyncAfterPause() {
	if v.rec.Untold == "" && v.rec.Name != "" {
		v.rec.Untold = v.rec.Name
		v.saveRecord()
	}
	v.resyncGuest()
}

// resyncGuest starts a pending resync in the background, if the guest is running.
func (v *vm) resyncGuest() {
	if v.rec.Untold == "" || v.resyncing || !v.ready || v.paused {
		return
	}
	v.resyncing = true
	told, i := v.rec.Untold, v.rec.Instance
	v.h.workers.Go(func() {
		ctx, cancel := context.WithTimeout(v.h.ctx, guestconn.ResyncTimeout)
		defer cancel()
		step, err := v.h.agents.NotifyRestored(ctx, filepath.Join(v.paths.Run, driver.AgentSocket), agent.Restored{Name: told, UID: i.UID, Attempt: uint64(i.Attempt)})
		if v.h.ctx.Err() != nil {
			return // the next daemon repeats the resync
		}
		v.q.push(func() {
			v.resyncing = false
			switch {
			case v.rec == nil || v.rec.Untold == "":
				return
			case v.rec.Instance != i:
				v.resyncGuest() // a newer instance needs its own resync
				return
			case err != nil:
				v.h.cfg.Log.Warn("failed to set the clock of a paused or restored guest, and to seed its random numbers", "vm", i, "err", err)
				if v.rec.Warm {
					v.forgetBoot() // the next warm start could not be resynced either
				}
			default:
				v.h.cfg.Log.Info("set the clock of a paused or restored guest", "vm", i, "step", step)
			}
			v.rec.Untold = ""
			v.saveRecord()
		})
	})
}
