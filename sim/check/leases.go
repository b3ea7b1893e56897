package check

import (
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// leasesChecker checks that the deadline of a lease page only grows.
// A deadline is at most one lease length ahead. The state never records a shorter lease than
// the one that a shim enforces, because a fence waits for the recorded one. A page is deleted only
// while no shim uses it. A lease begins when the host sends its heartbeat.
type leasesChecker struct {
	// heartbeatTimes has the boot time at which the daemon of a machine has sent each heartbeat, by nonce.
	heartbeatTimes map[*world.Machine]map[uint64]int64
}

func (ck *leasesChecker) subscribe(w *env) {
	ck.heartbeatTimes = map[*world.Machine]map[uint64]int64{}
	on(w, func(e world.DaemonStarted) { ck.heartbeatTimes[e.Daemon.Machine] = map[uint64]int64{} })
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon, e.Input, &e.Output) })
	on(w, func(e world.TimerSet) { ck.onTimer(w, e.Shim) })
	on(w, func(e world.PageWritten) { ck.onPageWrite(w, e.Machine, e.Page, e.Old) })
	on(w, func(e world.PageDeleting) { ck.onPageDeletion(w, e.Machine, e.Path) })
}

// onStep records when a host sends each heartbeat, and compares the leases from its Grant with that time.
// The heartbeats of a leader are not messages, so its leases are not checked here.
func (ck *leasesChecker) onStep(w *env, daemon *world.Daemon, in core.Input, out *core.Output) {
	for _, msg := range out.Messages {
		if heartbeat := msg.Envelope.GetHeartbeat(); heartbeat != nil {
			ck.heartbeatTimes[daemon.Machine][heartbeat.Nonce] = daemon.Machine.BootTime()
		}
	}

	received, _ := in.(core.Receive)
	grant := received.Envelope.GetGrant()
	if grant == nil || daemon.Node.Leads() != 0 {
		return
	}

	sentAt, known := ck.heartbeatTimes[daemon.Machine][grant.Nonce]
	for _, action := range out.Actions {
		for _, lease := range action.Leases {
			begin := lease.Deadline - int64(lease.Length)*nanosPerMs
			late := time.Duration(begin - sentAt)
			if !known || late > 0 {
				w.FailRun("a lease begins with its heartbeat", "%s: the lease of %d ms begins %v after its heartbeat (sent by this daemon: %t)",
					daemon.Machine.Name, lease.Length, late, known)
			}
		}
	}
}

// onPageWrite checks a page after a write. old is the previous deadline, or 0 for a new page.
func (ck *leasesChecker) onPageWrite(w *env, machine *world.Machine, page *shim.Page, old uint64) {
	w.checks["leases"]++
	now := uint64(machine.BootTime())

	switch {
	case page.Deadline < old:
		w.FailRun("a lease page only grows", "%s: %s: from %d to %d", machine.Name, shim.PageName(*page), old, page.Deadline)
	case page.Deadline > now+page.Lease:
		w.FailRun("a lease is no longer than it is", "%s: %s at %d: until %d", machine.Name, shim.PageName(*page), now, page.Deadline)
	}
}

// onTimer checks that the state has a longer lease before a shim uses it.
func (ck *leasesChecker) onTimer(w *env, s *world.Shim) {
	guest := s.Dir.Guest
	change := s.Logic.Change
	if guest == nil || guest.Dying || change == nil || !change.Rebind || change.Path == "" || w.isOutsideCluster(guest) {
		return
	}

	placement := w.Newest.VMByUID(guest.Instance.UID).GetPlacement()
	hasLease := placement != nil && isInstanceOf(guest.Instance, placement) && placement.Lease != logv1.LeaseClass_LEASE_CLASS_NONE
	if hasLease && vmrecord.PageMs(change.Path) > placement.LeaseMs {
		w.FailRun("a lease is no longer than it is", "%s: %s takes the lease %q, and the state records %d ms",
			s.Machine.Name, guest.Instance, change.Path, placement.LeaseMs)
	}
}

// checkRecordedLease compares the lease of a running guest with its placement.
func (w *env) checkRecordedLease(guest *world.Guest, placement *logv1.Placement) {
	s := guest.Dir.Shim
	isRunning := s != nil && s.HasStartedVM() && !guest.Dying
	if !isRunning || placement.Lease == logv1.LeaseClass_LEASE_CLASS_NONE {
		return
	}

	page := s.Logic.State().Page
	if page == "" || vmrecord.PageMs(page) > placement.LeaseMs {
		w.FailRun("a lease is no longer than it is", "%s: %s runs under the lease %q, and the state records %d ms",
			guest.Machine.Name, guest.Instance, page, placement.LeaseMs)
	}
}

func (ck *leasesChecker) onPageDeletion(w *env, m *world.Machine, path string) {
	m.Dirs.Scan(func(uid string, d *world.Dir) bool {
		if d.Shim != nil && d.Shim.Logic.State().Page == path {
			w.FailRun("no VM is ended that should run", "%s deletes %s, which the shim of %s uses", m.Name, path, uid)
		}
		return true
	})
}
