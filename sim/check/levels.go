package check

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// levelsChecker checks that the cluster's level never falls, and rises only to a level that every
// member has supported. No server applies entries above the level of its binary.
type levelsChecker struct {
	level     uint32            // of the newest state
	supported map[uint64]uint32 // by node: the highest level of any of its binaries
}

func (ck *levelsChecker) subscribe(w *env) {
	ck.supported = map[uint64]uint32{}
	w.eachGeneration(func() { ck.level = 0 })
	w.onEntry(ck.onEntry)
	on(w, func(world.StateLoaded) { ck.onEntry(w, &w.Newest) })
	on(w, func(e world.LevelDeclared) { ck.supported[e.Node] = max(ck.supported[e.Node], e.Level) })
	on(w, func(e world.StateSeen) {
		if e.Applied {
			ck.onApply(w, e.Machine, e.State)
		}
	})
}

func (ck *levelsChecker) onEntry(w *env, n *newest.State) {
	is := n.Meta.GetSettings().GetLevel()
	was := ck.level
	if is == was {
		return
	}
	ck.level = is
	if was == 0 {
		return
	}
	w.checks["levels"]++
	if is < was {
		w.FailRun("a level never goes back", "index %d: from %d to %d", n.Index, was, is)
	}
	for id, known := range ck.supported {
		node := n.Nodes[id]
		if left := node.GetLost() && node.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED; node != nil && !left && known < is {
			w.FailRun("a level is raised when every member knows it", "index %d: to %d, and no binary of node %d knew more than %d", n.Index, is, id, known)
		}
	}
}

// onApply checks a server that has applied entries.
func (ck *levelsChecker) onApply(w *env, m *world.Machine, v *cluster.State) {
	if level := v.Settings().GetLevel(); level > m.Level {
		w.FailRun("no server applies beyond its level", "%s applies index %d at level %d, and its binary supports %d", m.Name, v.Revision(), level, m.Level)
	}
}
