package runner

import (
	"context"
	"sync"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// The shim suspends and continues an instance by itself. The runner only follows its announcements.

// probeFreezer finds out whether VMs can be suspended, and sets the facts. It follows setUpIsolation.
func (h *Host) probeFreezer() {
	if h.cgroups == nil {
		h.facts.FreezesWhy = "VMs have no cgroups: " + h.facts.Isolation.BoundsWhy
		return
	}
	if err := h.cgroups.CheckFreezer(); err != nil {
		h.facts.FreezesWhy = "the daemon can't write to cgroup.freeze: " + err.Error()
		return
	}

	h.freezes = true
	h.facts.Freezes = true
}

// suspends reports whether the end of its lease suspends a new instance. The cluster's side is record.Suspends.
func (h *Host) suspends(spec *blixardv1.VMSpec) bool {
	return h.freezes && spec.GetOnLeaseEnd() != blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
}

// watchSuspension reports each freeze and thaw of the instance, until ctx ends.
func (v *vm) watchSuspension(ctx context.Context) {
	instance := v.rec.Instance
	report := func() {
		if v.isAliveAs(instance) {
			v.sendReport()
		}
	}

	v.h.workers.Go(func() {
		shimclient.Watch(ctx, v.paths.Run, func(state shim.State) {
			isWatched := ctx.Err() == nil && state.Instance == instance
			if isWatched && v.suspension.update(state.Suspension) {
				v.q.push(report)
			}
		})
	})
}

// hasLapsed reports whether the end of its lease explains why a shim has ended without a record.
func (v *vm) hasLapsed(state shim.State) bool {
	if v.suspension.isSuspended() {
		return true
	}
	page, err := readPage(state.Page)
	if err != nil {
		return false
	}

	// The page may have been extended since. A lapse that the shim has survived explains nothing.
	aliveAt := max(state.Started, v.suspension.lastHeard())
	return lease.Now() >= page.Deadline || page.LapsedAt > aliveAt
}

// suspensionTracker has the last announcement of a shim. It is outside the VM's queue, because an action in the
// queue may be waiting for the frozen guest.
type suspensionTracker struct {
	mu      sync.Mutex
	state   shim.Suspension
	heardAt uint64 // CLOCK_BOOTTIME of that announcement, or of the start
}

// reset prepares the tracker for a new instance.
func (t *suspensionTracker) reset() { t.update(shim.Suspension{}) }

// update stores an announcement, and reports whether it differs from the previous one.
func (t *suspensionTracker) update(state shim.Suspension) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	isChanged := state != t.state
	t.state = state
	t.heardAt = lease.Now()
	return isChanged
}

func (t *suspensionTracker) current() shim.Suspension {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state
}

func (t *suspensionTracker) isSuspended() bool { return t.current().Since != 0 }

func (t *suspensionTracker) lastHeard() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.heardAt
}
