package executor

import (
	"context"
	"encoding/json"
	"path/filepath"
	"slices"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// The shim suspends and continues an instance by itself. The executor only follows its announcements.
//
// A frozen hypervisor is like one that hangs: each request to it has a time limit, and a monitor reconnects by itself.
// Work that has a limit but no later action to repeat it, such as the delivery of secrets, begins again after the thaw.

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

// setLacksCgroup records whether a VM has a live instance that an earlier daemon has started without a cgroup. While
// there is one, the facts deny that the host freezes, so that the cluster gives no VM a lease that is too short for a kill.
func (h *Host) setLacksCgroup(uid string, lacks bool) {
	if !h.freezes {
		return
	}

	h.updateFacts(func(facts *logv1.HostFacts) {
		h.withoutCgroup = slices.DeleteFunc(h.withoutCgroup, func(other string) bool { return other == uid })
		if lacks {
			h.withoutCgroup = append(h.withoutCgroup, uid)
		}

		facts.Freezes = len(h.withoutCgroup) == 0
		facts.FreezesWhy = ""
		if !facts.Freezes {
			facts.FreezesWhy = "some VMs were started before the daemon had cgroups, and need a restart"
		}
	})
}

// suspends reports whether the end of its lease suspends a new instance. The cluster's side is record.Suspends.
func (h *Host) suspends(spec *blixardv1.VMSpec) bool {
	return h.freezes && spec.GetOnLeaseEnd() != blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
}

// watchSuspension reports each freeze and thaw of the instance, until ctx ends.
func (v *vm) watchSuspension(ctx context.Context) {
	instance := v.rec.Instance
	continueWork := func() {
		if v.isAliveAs(instance) {
			v.resyncGuest()
			v.deliverSecrets()
			v.repeatPostponedStop()
		}
	}

	onState := func(state shim.State) {
		isWatched := ctx.Err() == nil && state.Instance == instance
		if !isWatched {
			return
		}
		isChanged := v.suspension.announce(state, v.h.sendObservation)
		if isChanged && state.Suspension.Since == 0 {
			v.q.push(continueWork)
		}
	}
	v.h.workers.Go(func() { shimclient.Watch(ctx, v.paths.Run, onState) })
}

// wasSuspendedSince reports whether a VM was suspended at any time after since.
func (h *Host) wasSuspendedSince(uid string, since time.Time) bool {
	v := h.findVM(uid)
	return v != nil && v.suspension.overlaps(since)
}

// guestStateFile is in the run directory of a VM with a lease, and has a guestState.
const guestStateFile = "guest.json"

// guestState is the last report about a guest. A daemon that adopts a suspended instance can't ask its hypervisor.
// Without this file, it would report the guest as starting, and the cluster would remove its routes.
type guestState struct {
	Instance shim.Instance `json:"instance"`
	Ready    bool          `json:"ready"`
	Paused   bool          `json:"paused,omitempty"`
	DiskFull bool          `json:"diskFull,omitempty"`
}

// storeGuestState writes guestStateFile if a report changes it.
func (v *vm) storeGuestState(report vmm.Report) {
	maySuspend := report.Liveness == vmm.Alive && report.LeaseMs != 0
	neverWasReady := !report.Ready && v.storedGuest.Instance != report.Instance
	if !maySuspend || neverWasReady {
		return
	}

	state := guestState{Instance: report.Instance, Ready: report.Ready, Paused: report.Paused, DiskFull: report.DiskFull}
	if state != v.storedGuest {
		v.storedGuest = state
		v.h.warnIfError("failed to store the state of a guest", vmdir.WriteJSON(v.paths.Run, guestStateFile, state))
	}
}

// adoptSuspension takes the suspension of an adopted instance from its shim. The monitor corrects the state of the guest
// after the thaw.
func (v *vm) adoptSuspension(adopted shimclient.State) {
	state := *adopted.Shim

	// No timer ends a shim that was stopped during a suspension, and shim.json does not show the suspension.
	if adopted.Fate == shimclient.Silent && vmdir.IsCgroupFrozen(state.Cgroup) {
		state.Suspension.Since = lease.Now()
	}

	v.suspension.reset(state.Suspension)
	if state.Suspension.Since == 0 {
		return
	}

	var stored guestState
	content, err := vmdir.ReadFile(filepath.Join(v.paths.Run, guestStateFile), maxRecordBytes)
	if err != nil || json.Unmarshal(content, &stored) != nil || stored.Instance != state.Instance {
		return
	}
	v.storedGuest = stored
	v.ready = stored.Ready
	v.paused = stored.Paused
	v.diskFull = stored.DiskFull
}

// reasonOfFailedLoad returns the exit reason of an instance that has failed to load a snapshot or a template. The time
// limits of a load include a suspension, which must not count as a failure of the VM.
func (v *vm) reasonOfFailedLoad() vocab.VMReason {
	wasSuspended := v.suspension.current() != shim.Suspension{}
	if wasSuspended {
		return vocab.Lapsed
	}
	return vocab.StartFailed
}

// hasLapsed reports whether the end of its lease explains why a shim has ended without a record.
func (v *vm) hasLapsed(state shim.State) bool {
	if v.suspension.isSuspended() {
		return true
	}

	// A page may have been extended since. A lapse that the shim has survived explains nothing.
	aliveAt := max(state.Started, v.suspension.lastAnnouncement())
	isLapsed := func(path string) bool {
		page, err := readPage(path)
		return err == nil && (lease.Now() >= page.Deadline || page.LapsedAt > aliveAt)
	}

	// The shim writes its file in the background, so that may still have the lease from before a Rebind.
	return isLapsed(state.Page) || isLapsed(v.rec.Lease.Page)
}

// suspensionTracker has the last announcement of a shim. It is outside the VM's queue, because an action in the
// queue may be waiting for the frozen guest.
type suspensionTracker struct {
	mu          sync.Mutex
	state       shim.Suspension
	announcedAt uint64     // CLOCK_BOOTTIME of that announcement, or of the start
	changedAt   time.Time  // of state
	reported    vmm.Report // the last one that was sent
}

// reset prepares the tracker for another instance.
func (t *suspensionTracker) reset(state shim.Suspension) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state = state
	t.announcedAt = lease.Now()
}

// announce stores the state of a shim, and reports whether its suspension has changed. If so, it sends the last report
// again with that change.
func (t *suspensionTracker) announce(state shim.State, send func(vmm.Observed)) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.announcedAt = lease.Now()
	if state.Suspension == t.state {
		return false
	}
	t.state = state.Suspension
	t.changedAt = time.Now()

	if t.reported.Liveness == vmm.Alive && t.reported.Instance == state.Instance {
		t.reported.Suspension = t.state
		send(vmm.Observed{Reports: []vmm.Report{t.reported}})
	}
	return true
}

// sendReports sends an observation with reports of the VM's queue. The lock orders them with those of announce.
func (t *suspensionTracker) sendReports(observed vmm.Observed, send func(vmm.Observed)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range observed.Reports {
		report := &observed.Reports[i]
		if report.Liveness == vmm.Alive {
			report.Suspension = t.state
		}
		t.reported = *report
	}
	send(observed)
}

// overlaps reports whether the instance was suspended at any time after since.
func (t *suspensionTracker) overlaps(since time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state.Since != 0 || t.changedAt.After(since)
}

func (t *suspensionTracker) current() shim.Suspension {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state
}

func (t *suspensionTracker) isSuspended() bool { return t.current().Since != 0 }

func (t *suspensionTracker) lastAnnouncement() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.announcedAt
}
