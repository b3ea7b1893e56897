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

func (w *env) checkRoots(machine *world.Machine) {
	for _, snapshot := range world.SortedValues(machine.Snapshots) {
		isRooted := machine.Nix.Paths[snapshot.Runner] && slices.Contains(machine.Nix.Roots[world.SnapshotPrefix+snapshot.UID], snapshot.Runner)
		if snapshot.Complete && snapshot.Runner != "" && !isRooted {
			w.FailRun(SnapshotKeepsRunner, "%s: the snapshot %s has no root for %s", machine.Name, snapshot.UID, snapshot.Runner)
		}
	}

	machine.Dirs.Scan(func(uid string, dir *world.Dir) bool {
		if dir.Guest == nil || dir.Guest.Runner == "" {
			return true
		}
		w.checks["roots"]++
		if !machine.Nix.Paths[dir.Guest.Runner] {
			w.FailRun("what runs keeps its root", "%s: %s of %s was collected", machine.Name, dir.Guest.Runner, dir.Guest.Instance)
		}
		if !slices.Contains(machine.Nix.Roots[uid], dir.Guest.Runner) {
			w.FailRun("what runs keeps its root", "%s: no root holds %s of %s", machine.Name, dir.Guest.Runner, dir.Guest.Instance)
		}
		return true
	})
}

// nixLeaks lists the GC roots of VMs that the machine neither has nor prebuilds.
func (w *env) nixLeaks(state *cluster.State, machine *world.Machine) (why []string) {
	prebuilt := map[string]bool{}
	for _, preparation := range state.Preparations(machine.ID) {
		prebuilt[preparation.Uid] = true
	}

	isNeeded := func(owner string) bool {
		if uid, isOfSnapshot := strings.CutPrefix(owner, world.SnapshotPrefix); isOfSnapshot && machine.Snapshots[uid] != nil {
			return true
		}
		if uid, isOfPrebuild := strings.CutPrefix(owner, world.PrebuildPrefix); isOfPrebuild {
			return prebuilt[uid]
		}
		_, hasDir := machine.Dirs.Get(owner)
		return hasDir
	}

	for _, owner := range slices.Sorted(maps.Keys(machine.Nix.Roots)) {
		if !isNeeded(owner) {
			why = append(why, fmt.Sprintf("%s holds runners for %s, which it does not have", machine.Name, owner))
		}
	}
	return why
}
