package check

import (
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// OnlyFormatsOfVersion is the promise that keeps the way back from an upgrade open.
const OnlyFormatsOfVersion = "the state has only formats of its cluster version"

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
	if version < cluster.MaxClusterVersion {
		checkFormats(w, latest, version)
	}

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

// checkFormats checks that a release with a cluster version could read the records that an entry has changed.
func checkFormats(w *env, latest *newest.State, version uint32) {
	changed := []proto.Message{latest.Meta}
	for _, c := range latest.ChangedVMs {
		changed = append(changed, c.New)
	}
	for _, c := range latest.ChangedVolumes {
		changed = append(changed, c.New)
	}
	for _, c := range latest.ChangedSnapshots {
		changed = append(changed, c.New)
	}
	for _, id := range latest.ChangedNodes {
		changed = append(changed, latest.Nodes[id])
	}

	for _, record := range changed {
		if field, needed := logv1.FindNewerField(record, max(version, 1)); needed != 0 {
			w.FailRun(OnlyFormatsOfVersion, "index %d: %s needs cluster version %d, and the cluster has %d", latest.Index, field, needed, version)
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
