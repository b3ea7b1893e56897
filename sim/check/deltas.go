package check

import (
	"math/rand/v2"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The promises about what follows the records step by step.
const (
	IndexesFollow   = "an index equals one that is built from the records"
	HostsGetChanges = "a host is sent each change of its desired state"
)

// deltasChecker compares what is kept up to date by changes with a fresh computation:
//   - "A restart changes no answer" (docs/dev/guards.md), so the indexes of a state equal those of a loaded one.
//   - A host gets only the assignments after its revision, so no assignment changes without a new revision. The same
//     holds for its lists of volumes, runners and snapshots.
type deltasChecker struct {
	// sent has the assignments of each host in the last sample, by node id.
	sent map[uint64]*logv1.Grant
}

func (ck *deltasChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.sent = map[uint64]*logv1.Grant{} })
	w.onSample("indexes", 200, func(_ *rand.Rand, state *cluster.State) { w.checkIndexes(state) })
	w.onSample("assignments", 8, func(_ *rand.Rand, state *cluster.State) {
		for node := range state.Nodes {
			ck.checkAssignments(w, state, node)
		}
	})
}

func (w *env) checkIndexes(state *cluster.State) {
	w.checks["deltas"]++
	loaded, err := reload(state)
	if err != nil {
		w.FailRun("a node opens what its disk holds", "index %d: %v", state.Revision(), err)
		return
	}

	want := loaded.DescribeIndexes()
	for i, got := range state.DescribeIndexes() {
		if got != want[i] {
			w.FailRun(IndexesFollow, "index %d: the state has\n%q\nand after a restart\n%q", state.Revision(), got, want[i])
		}
	}
}

// reload returns the state that a server would load from the records of another one.
func reload(state *cluster.State) (*cluster.State, error) {
	return cluster.Load(func(yield func(key, value []byte) bool) {
		for key, record := range state.AllRecords() {
			if !yield([]byte(key), logv1.Encode(record)) {
				return
			}
		}
	})
}

func (ck *deltasChecker) checkAssignments(w *env, state *cluster.State, node *logv1.Node) {
	w.checks["deltas"]++
	earlier := ck.sent[node.Id]
	now := &logv1.Grant{}
	now.To, now.Assignments = state.Assignments(node.Id, 0)
	now.VolumeRevision, now.Volumes = state.DesiredVolumes(node.Id)
	now.RootRevision = node.Host.GetRootRevision()
	now.Roots = state.DesiredRoots(node.Id)
	now.SnapshotRevision = node.Host.GetSnapshotRevision()
	now.Snapshots = state.KeptSnapshots(node.Id)
	ck.sent[node.Id] = now
	if earlier != nil && node.Host != nil {
		checkLists(w, node, earlier, now)
	}

	if placed := int(node.Host.GetInstances()); len(now.Assignments) != placed {
		w.FailRun(HostsGetChanges, "index %d: %s has %d placements, and gets %d assignments", state.Revision(), node.Name, placed, len(now.Assignments))
	}

	for _, assignment := range now.Assignments {
		if assignment.Revision > earlier.GetTo() {
			continue
		}

		var known *logv1.Assignment
		for _, candidate := range earlier.GetAssignments() {
			if candidate.Uid == assignment.Uid {
				known = candidate
			}
		}
		if !logv1.Equal(withListedReplication(known, now.Volumes), assignment) {
			w.FailRun(HostsGetChanges, "index %d: %s keeps\n%v\nand is not sent\n%v", state.Revision(), node.Name, known, assignment)
		}
	}
}

// checkLists requires a higher revision for each list that has changed between two Grants.
func checkLists(w *env, node *logv1.Node, earlier, now *logv1.Grant) {
	const format = "%s keeps\n%v\nand is not sent\n%v"
	if now.VolumeRevision <= earlier.VolumeRevision && !slices.EqualFunc(earlier.Volumes, now.Volumes, logv1.Equal) {
		w.FailRun(HostsGetChanges, format, node.Name, earlier.Volumes, now.Volumes)
	}
	if now.RootRevision <= earlier.RootRevision && !slices.EqualFunc(earlier.Roots, now.Roots, logv1.Equal) {
		w.FailRun(HostsGetChanges, format, node.Name, earlier.Roots, now.Roots)
	}
	if now.SnapshotRevision <= earlier.SnapshotRevision && !slices.Equal(earlier.Snapshots, now.Snapshots) {
		w.FailRun(HostsGetChanges, format, node.Name, earlier.Snapshots, now.Snapshots)
	}
}

// withListedReplication returns an assignment, which may be nil, as its host uses it: with the replication from its list of volumes.
func withListedReplication(assignment *logv1.Assignment, listed []*logv1.DesiredVolume) *logv1.Assignment {
	assignment = proto.CloneOf(assignment)
	for _, mount := range assignment.GetVolumes() {
		for _, desired := range listed {
			known := mount.Volume.Replication
			hasSameRole := known != nil && desired.Replication != nil && known.Writer == desired.Replication.Writer
			if desired.Uid == mount.Volume.Uid && hasSameRole {
				mount.Volume.Replication = desired.Replication
			}
		}
	}
	return assignment
}
