package check

import (
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/shim"
)

// leasesChecker checks that the deadline of a lease page only grows, and never changes after it has
// passed. A deadline is at most one lease length ahead. The state never records a shorter lease than
// the one that a shim enforces, because a fence waits for the recorded one. A page is deleted only
// while no shim uses it. A lease begins when the host sends its Sync.
type leasesChecker struct {
	// syncTimes has the boot time at which the daemon of a machine has sent each Sync, by nonce.
	syncTimes map[*world.Machine]map[uint64]int64
}

func (ck *leasesChecker) subscribe(w *env) {
	ck.syncTimes = map[*world.Machine]map[uint64]int64{}
	on(w, func(e world.DaemonStarted) { ck.syncTimes[e.Daemon.Machine] = map[uint64]int64{} })
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon, e.Input, &e.Output) })
	on(w, func(e world.PageWritten) { ck.onPageWrite(w, e.Machine, e.Page, e.Old) })
	on(w, func(e world.PageDeleting) { ck.onPageDeletion(w, e.Machine, e.Path) })
}

// onStep records when a host sends each Sync, and compares the leases from its Grant with that time.
// The Syncs of a leader are not messages, so its leases are not checked here.
func (ck *leasesChecker) onStep(w *env, d *world.Daemon, in core.Input, out *core.Output) {
	for _, m := range out.Messages {
		if s := m.Envelope.GetSync(); s != nil {
			ck.syncTimes[d.Machine][s.Nonce] = d.Machine.BootTime()
		}
	}
	received, _ := in.(core.Receive)
	g := received.Envelope.GetGrant()
	if g == nil || d.Node.Leads() != 0 {
		return
	}
	sent, known := ck.syncTimes[d.Machine][g.Nonce]
	for _, a := range out.Actions {
		for _, l := range a.Leases {
			if late := time.Duration(l.Deadline-sent) - time.Duration(l.Length)*time.Millisecond; !known || late > 0 {
				w.FailRun("a lease begins with its Sync", "%s: the lease of %d ms begins %v after its Sync (sent by this daemon: %t)",
					d.Machine.Name, l.Length, late, known)
			}
		}
	}
}

// onPageWrite checks a page after a write. old is the previous deadline, or 0 for a new page.
func (ck *leasesChecker) onPageWrite(w *env, m *world.Machine, p *shim.Page, old uint64) {
	w.checks["leases"]++
	now := uint64(m.BootTime())
	switch {
	case old != 0 && p.Deadline < old:
		w.FailRun("a lease page only grows", "%s: %s: from %d to %d", m.Name, shim.PageName(*p), old, p.Deadline)
	case old != 0 && old <= now && p.Deadline != old:
		w.FailRun("a lapsed lease is never revived", "%s: %s had passed at %d, and was moved to %d at %d", m.Name, shim.PageName(*p), old, p.Deadline, now)
	case p.Deadline > now+p.Lease:
		w.FailRun("a lease is no longer than it is", "%s: %s at %d: until %d", m.Name, shim.PageName(*p), now, p.Deadline)
	}
}

// checkRecordedLease compares the lease of a running guest with its placement.
func (w *env) checkRecordedLease(g *world.Guest, p *logv1.Placement) {
	s := g.Dir.Shim
	if s == nil || s.Logic.Phase != shim.Running || g.Dying || p.Lease == logv1.LeaseClass_LEASE_CLASS_NONE {
		return
	}
	if page := s.Logic.State().Page; page == "" || world.PageMs(page) > p.LeaseMs {
		w.FailRun("a lease is no longer than it is", "%s: %s runs under the lease %q, and the state records %d ms", g.Machine.Name, g.Instance, page, p.LeaseMs)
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
