package check

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// sharesChecker checks that a VM with shares is placed and started only where they can be served. The
// machine must allow the directories, and have virtiofsd and a capable hypervisor.
type sharesChecker struct{}

const hasShares = "a VM has its shares where it runs"

func (ck *sharesChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
}

// onEntry checks the VMs that an entry has placed, or given another spec.
func (ck *sharesChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		if len(c.New.GetSpec().AttachedShares()) == 0 {
			continue
		}
		for _, p := range []*logv1.Placement{c.New.GetPlacement(), c.New.GetMigration().GetOther()} {
			m := w.ByID(p.GetNodeId())
			renewed := p == c.New.Placement && c.New.SpecGeneration != c.Old.GetSpecGeneration() // the other placement of a migration never runs the new spec
			if m == nil || p.Incarnation.GetIndex() != n.Index && !renewed {
				continue
			}
			w.checks["shares"]++
			if !m.CanServeShares(c.New.Spec.AttachedShares()) {
				w.FailRun(hasShares, "index %d: %s (spec %d) is placed on %s, which cannot share %s with it (virtiofsd %t, its QEMU %t, folders %v)",
					n.Index, c.Name, c.New.SpecGeneration, m.Name, c.New.Spec.AttachedShares()[0].Source, m.HasVirtiofsd(), m.QemuShares(), m.AllowedPaths())
			}
		}
	}
}

func (ck *sharesChecker) onGuestStart(w *env, g *world.Guest) {
	if len(g.Shares) == 0 {
		return
	}
	w.checks["shares"]++
	if !g.Machine.CanServeShares(g.Shares) {
		w.FailRun(hasShares, "%s: %s begins with shares, and nothing here can serve them, or none of it may", g.Machine.Name, g.Instance)
	}
}
