package sim

import (
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// judgeLeases checks that the deadline of a lease page only grows, and never changes after it has
// passed. A deadline is at most one lease length ahead. The state never records a shorter lease than
// the one that a shim enforces, because a fence waits for the recorded one. A page is deleted only
// while no shim uses it. A lease begins when the host sends its Sync.
type judgeLeases struct {
	// syncTimes has the boot time at which the daemon of a machine has sent each Sync, by nonce.
	syncTimes map[*Machine]map[uint64]int64
}

func (j *judgeLeases) subscribe(w *env) {
	j.syncTimes = map[*Machine]map[uint64]int64{}
	on(w, func(e DaemonStarted) { j.syncTimes[e.Daemon.m] = map[uint64]int64{} })
	on(w, func(e NodeStepped) { j.onStep(w, e.Daemon, e.Input, &e.Output) })
	on(w, func(e PageWritten) { j.onPageWrite(w, e.Machine, e.Page, e.Old) })
	on(w, func(e PageDeleting) { j.onPageDeletion(w, e.Machine, e.Path) })
}

// onStep records when a host sends each Sync, and compares the leases from its Grant with that time.
// The Syncs of a leader are not messages, so its leases are not checked here.
func (j *judgeLeases) onStep(w *env, d *Daemon, in core.Input, out *core.Output) {
	for _, m := range out.Messages {
		if s := m.Envelope.GetSync(); s != nil {
			j.syncTimes[d.m][s.Nonce] = d.m.bootTime()
		}
	}
	received, _ := in.(core.Receive)
	g := received.Envelope.GetGrant()
	if g == nil || d.node.Leads() != 0 {
		return
	}
	sent, known := j.syncTimes[d.m][g.Nonce]
	for _, a := range out.Actions {
		for _, l := range a.Leases {
			if late := time.Duration(l.Deadline-sent) - time.Duration(l.Length)*time.Millisecond; !known || late > 0 {
				w.failRun("a lease begins with its Sync", "%s: the lease of %d ms begins %v after its Sync (sent by this daemon: %t)", d.m.Name, l.Length, late, known)
			}
		}
	}
}

// onPageWrite checks a page after a write. old is the previous deadline, or 0 for a new page.
func (j *judgeLeases) onPageWrite(w *env, m *Machine, p *shim.Page, old uint64) {
	w.checks["leases"]++
	now := uint64(m.bootTime())
	switch {
	case old != 0 && p.Deadline < old:
		w.failRun("a lease page only grows", "%s: %s: from %d to %d", m.Name, shim.PageName(*p), old, p.Deadline)
	case old != 0 && old <= now && p.Deadline != old:
		w.failRun("a lapsed lease is never revived", "%s: %s had passed at %d, and was moved to %d at %d", m.Name, shim.PageName(*p), old, p.Deadline, now)
	case p.Deadline > now+p.Lease:
		w.failRun("a lease is no longer than it is", "%s: %s at %d: until %d", m.Name, shim.PageName(*p), now, p.Deadline)
	}
}

// checkRecordedLease compares the lease of a running guest with its placement.
func checkRecordedLease(w *env, g *guest, p *logv1.Placement) {
	s := g.dir.shim
	if s == nil || s.machine.Phase != shim.Running || g.dying || p.Lease == logv1.LeaseClass_LEASE_CLASS_NONE {
		return
	}
	if page := s.machine.State().Page; page == "" || pageMs(page) > p.LeaseMs {
		w.failRun("a lease is no longer than it is", "%s: %s runs under the lease %q, and the state records %d ms", g.m.Name, g.instance, page, p.LeaseMs)
	}
}

func (j *judgeLeases) onPageDeletion(w *env, m *Machine, path string) {
	m.dirs.Scan(func(uid string, d *vmDir) bool {
		if d.shim != nil && d.shim.machine.State().Page == path {
			w.failRun("no VM is ended that should run", "%s deletes %s, which the shim of %s uses", m.Name, path, uid)
		}
		return true
	})
}
