package check

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// versionsChecker checks that the cluster's version never falls, and rises only to a version that every
// member has supported. No server applies entries above the maximum version of its binary.
type versionsChecker struct {
	version   uint32            // of the newest state
	supported map[uint64]uint32 // by node: the highest cluster version of any of its binaries
}

func (ck *versionsChecker) subscribe(w *env) {
	ck.supported = map[uint64]uint32{}
	w.eachGeneration(func() { ck.version = 0 })
	w.onEntry(ck.onEntry)
	on(w, func(world.StateLoaded) { ck.onEntry(w, &w.Newest) })
	on(w, func(e world.VersionDeclared) { ck.supported[e.Node] = max(ck.supported[e.Node], e.MaxClusterVersion) })
	on(w, func(e world.StateSeen) {
		if e.Applied {
			ck.onApply(w, e.Machine, e.State)
		}
	})
}

func (ck *versionsChecker) onEntry(w *env, latest *newest.State) {
	version := latest.Meta.GetSettings().GetClusterVersion()
	previous := ck.version
	if version == previous {
		return
	}
	ck.version = version
	if previous == 0 { // the first state of this cluster
		return
	}

	w.checks["versions"]++
	if version < previous {
		w.FailRun("the cluster version never goes back", "index %d: from %d to %d", latest.Index, previous, version)
	}

	for id, known := range ck.supported {
		node := latest.Nodes[id]
		hasLeft := node == nil || (node.Lost && node.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED)
		if !hasLeft && known < version {
			w.FailRun("the cluster version is raised when every member supports it", "index %d: to %d, and no binary of node %d knew more than %d",
				latest.Index, version, id, known)
		}
	}
}

// onApply checks a server that has applied entries.
func (ck *versionsChecker) onApply(w *env, m *world.Machine, state *cluster.State) {
	if version := state.Settings().GetClusterVersion(); version > m.MaxClusterVersion {
		w.FailRun("no server applies beyond its maximum cluster version", "%s applies index %d at cluster version %d, and its binary supports %d",
			m.Name, state.Revision(), version, m.MaxClusterVersion)
	}
}
