package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
)

// judgeRoots checks that the runner of every guest, including incoming ones, is in the Nix store and
// has a GC root. The host needs the runner to stop the guest.
type judgeRoots struct{}

func (j *judgeRoots) subscribe(w *env) {
	on(w, func(e RootsChanged) { checkRoots(w, e.Machine) })
}

func checkRoots(w *env, m *Machine) {
	m.dirs.Scan(func(uid string, d *vmDir) bool {
		if d.guest == nil || d.guest.runner == "" {
			return true
		}
		w.checks["roots"]++
		if !m.nix.paths[d.guest.runner] {
			w.failRun("what runs keeps its root", "%s: %s of %s was collected", m.Name, d.guest.runner, d.guest.instance)
		}
		if !slices.Contains(m.nix.roots[uid], d.guest.runner) {
			w.failRun("what runs keeps its root", "%s: no root holds %s of %s", m.Name, d.guest.runner, d.guest.instance)
		}
		return true
	})
}

// nixLeaks lists the GC roots of VMs that the machine neither has nor prebuilds.
func (w *env) nixLeaks(v *cluster.State, m *Machine) (why []string) {
	ready := map[string]bool{}
	for _, p := range v.Preparations(m.id) {
		ready[p.Uid] = true
	}
	for _, who := range slices.Sorted(maps.Keys(m.nix.roots)) {
		uid, prepared := strings.CutPrefix(who, preparedFor)
		_, here := m.dirs.Get(uid)
		if prepared && !ready[uid] || !prepared && !here {
			why = append(why, fmt.Sprintf("%s holds runners for %s, which it does not have", m.Name, who))
		}
	}
	return why
}
