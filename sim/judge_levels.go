package sim

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeLevels checks that the cluster's level never falls, and rises only to a level that every
// member has supported. No server applies entries above the level of its binary.
type judgeLevels struct {
	level     uint32            // of the newest state
	supported map[uint64]uint32 // by node: the highest level of any of its binaries
}

func (j *judgeLevels) subscribe(w *env) {
	j.supported = map[uint64]uint32{}
	eachGeneration(w, func() { j.level = 0 })
	onEntry(w, j.onEntry)
	on(w, func(StateLoaded) { j.onEntry(w, &w.newest) })
	on(w, func(e LevelDeclared) { j.supported[e.Node] = max(j.supported[e.Node], e.Level) })
	on(w, func(e StateSeen) {
		if e.Applied {
			j.onApply(w, e.Machine, e.State)
		}
	})
}

func (j *judgeLevels) onEntry(w *env, n *newest) {
	is, was := n.meta.GetSettings().GetLevel(), j.level
	if is == was {
		return
	}
	j.level = is
	if was == 0 {
		return
	}
	w.checks["levels"]++
	if is < was {
		w.failRun("a level never goes back", "index %d: from %d to %d", n.index, was, is)
	}
	for id, known := range j.supported {
		node := n.nodes[id]
		if left := node.GetLost() && node.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED; node != nil && !left && known < is {
			w.failRun("a level is raised when every member knows it", "index %d: to %d, and no binary of node %d knew more than %d", n.index, is, id, known)
		}
	}
}

// onApply checks a server that has applied entries.
func (j *judgeLevels) onApply(w *env, m *Machine, v *cluster.State) {
	if level := v.Settings().GetLevel(); level > m.level {
		w.failRun("no server applies beyond its level", "%s applies index %d at level %d, and its binary supports %d", m.Name, v.Revision(), level, m.level)
	}
}
