package sim

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// judgeShares checks that a VM with shares is placed and started only where they can be served. The
// machine must allow the directories, and have virtiofsd and a capable hypervisor.
type judgeShares struct{}

const hasShares = "a VM has its shares where it runs"

func (j *judgeShares) subscribe(w *env) {
	onEntry(w, j.onEntry)
	on(w, func(e GuestStarted) { j.onGuestStart(w, e.Guest) })
}

// onEntry checks the VMs that an entry has placed, or given another spec.
func (j *judgeShares) onEntry(w *env, n *newest) {
	for _, c := range n.changed {
		if len(c.is.GetSpec().GetShares()) == 0 {
			continue
		}
		for _, p := range []*logv1.Placement{c.is.GetPlacement(), c.is.GetMigration().GetOther()} {
			m := w.byID(p.GetNodeId())
			renewed := p == c.is.Placement && c.is.SpecGeneration != c.was.GetSpecGeneration() // the other placement of a migration never runs the new spec
			if m == nil || p.Incarnation.GetIndex() != n.index && !renewed {
				continue
			}
			w.checks["shares"]++
			if !m.canServeShares(c.is.Spec.Shares) {
				w.failRun(hasShares, "index %d: %s (spec %d) is placed on %s, which cannot share %s with it (virtiofsd %t, its QEMU %t, folders %v)",
					n.index, c.name, c.is.SpecGeneration, m.Name, c.is.Spec.Shares[0].Source, m.hasVirtiofsd(), m.qemuShares(), m.allowedPaths())
			}
		}
	}
}

func (j *judgeShares) onGuestStart(w *env, g *guest) {
	if len(g.shares) == 0 {
		return
	}
	w.checks["shares"]++
	if !g.m.canServeShares(g.shares) {
		w.failRun(hasShares, "%s: %s begins with shares, and nothing here can serve them, or none of it may", g.m.Name, g.instance)
	}
}
