package check

import (
	"math/rand/v2"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/exemption"
)

// The promises about what follows the records step by step.
const (
	IndexesFollow   = "an index equals one that is built from the records"
	HostsGetChanges = "a host is sent each change of its desired state"
)

// deltasChecker compares what is kept up to date by changes with a fresh computation:
//   - "A restart changes no answer" (docs/spec/promises.md), so the indexes of a state equal those of a loaded one.
//   - A host gets only the assignments after its revision, so no assignment changes without a new revision.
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
	const withAnswers = true
	loaded, err := reload(state, withAnswers)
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

func (ck *deltasChecker) checkAssignments(w *env, state *cluster.State, node *logv1.Node) {
	w.checks["deltas"]++
	earlier := ck.sent[node.Id]
	now := &logv1.Grant{}
	now.To, now.Assignments = state.Assignments(node.Id, 0)
	ck.sent[node.Id] = now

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
		if !logv1.Equal(known, assignment) && !w.Excuses(exemption.UnsentDetails, haveSameDesiredState(known, assignment)) {
			w.FailRun(HostsGetChanges, "index %d: %s keeps\n%v\nand is not sent\n%v", state.Revision(), node.Name, known, assignment)
		}
	}
}

// haveSameDesiredState reports whether a host's assignment, which may be nil, has the same desired state as the present one.
func haveSameDesiredState(known, present *logv1.Assignment) bool {
	if known == nil {
		return false
	}

	known = proto.CloneOf(known)
	present = proto.CloneOf(present)
	keepOnlyDesiredState(known)
	keepOnlyDesiredState(present)
	if present.Restore == nil { // the host itself reports the end of a revert
		known.Restore = nil
	}
	return logv1.Equal(known, present)
}

// keepOnlyDesiredState clears the parts of an assignment that only inform a host, or that reach it in another list.
func keepOnlyDesiredState(assignment *logv1.Assignment) {
	if assignment.Remove {
		*assignment = logv1.Assignment{Uid: assignment.Uid, Revision: assignment.Revision, Remove: true, UnlessRun: assignment.UnlessRun}
		return
	}

	// The target of a move gets the desired state for the guest when it takes over.
	if task := assignment.Migration; task.GetRole() == logv1.MigrationRole_MIGRATION_ROLE_TARGET {
		*assignment = logv1.Assignment{Uid: assignment.Uid, Revision: assignment.Revision, Migration: &logv1.MigrationTask{Id: task.Id, Send: task.Send}}
		return
	}

	// Only servers read these.
	assignment.Spec.Prebuild = 0
	assignment.Spec.Backup = ""
	assignment.Spec.OnHostLoss = 0

	// These tell where files and nodes were at the time.
	assignment.Sources = nil
	assignment.RunnerAddresses = nil
	if assignment.Migration != nil {
		assignment.Migration.PeerAddress = ""
	}

	// These follow from the reports of the host itself.
	assignment.Runner = nil
	assignment.Fallback = nil
	assignment.Pins = nil
	assignment.Fresh = false
	assignment.ArrivingBoot = nil

	// The desired volumes have their own revision.
	assignment.Volumes = nil
}
