package check

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/world"
)

// rootsChecker checks that the runner of every guest, including incoming ones, is in the Nix store and
// has a GC root. The host needs the runner to stop the guest.
type rootsChecker struct{}

func (ck *rootsChecker) subscribe(w *env) {
	on(w, func(e world.RootsChanged) { w.checkRoots(e.Machine) })
}

// SnapshotKeepsRunner is the rule that the runner of a snapshot is a GC root.
const SnapshotKeepsRunner = "a snapshot keeps its runner"

func (w *env) checkRoots(m *world.Machine) {
	for _, s := range world.SortedValues(m.Snapshots) {
		isRooted := m.Nix.Paths[s.Runner] && slices.Contains(m.Nix.Roots[world.SnapshotPrefix+s.UID], s.Runner)
		if s.Complete && s.Runner != "" && !isRooted {
			w.FailRun(SnapshotKeepsRunner, "%s: the snapshot %s has no root for %s", m.Name, s.UID, s.Runner)
		}
	}

	m.Dirs.Scan(func(uid string, d *world.Dir) bool {
		if d.Guest == nil || d.Guest.Runner == "" {
			return true
		}
		w.checks["roots"]++
		if !m.Nix.Paths[d.Guest.Runner] {
			w.FailRun("what runs keeps its root", "%s: %s of %s was collected", m.Name, d.Guest.Runner, d.Guest.Instance)
		}
		if !slices.Contains(m.Nix.Roots[uid], d.Guest.Runner) {
			w.FailRun("what runs keeps its root", "%s: no root holds %s of %s", m.Name, d.Guest.Runner, d.Guest.Instance)
		}
		return true
	})
}

// nixLeaks lists the GC roots of VMs that the machine neither has nor prebuilds.
func (w *env) nixLeaks(v *cluster.State, m *world.Machine) (why []string) {
	ready := map[string]bool{}
	for _, p := range v.Preparations(m.ID) {
		ready[p.Uid] = true
	}
	for _, who := range slices.Sorted(maps.Keys(m.Nix.Roots)) {
		if uid, isOfSnapshot := strings.CutPrefix(who, world.SnapshotPrefix); isOfSnapshot && m.Snapshots[uid] != nil {
			continue
		}
		uid, prepared := strings.CutPrefix(who, world.PrebuildPrefix)
		_, here := m.Dirs.Get(uid)
		if prepared && !ready[uid] || !prepared && !here {
			why = append(why, fmt.Sprintf("%s holds runners for %s, which it does not have", m.Name, who))
		}
	}
	return why
}
