package check

import (
	"google.golang.org/protobuf/proto"

	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/shim"
)

// This file has the small questions about records that several checkers ask.

func isOneOf[T comparable](value T, candidates ...T) bool { return slices.Contains(candidates, value) }

// anyVM reports whether a VM of the newest state matches.
func anyVM(latest *newest.State, matches func(*logv1.VM) bool) bool {
	return slices.ContainsFunc(world.SortedValues(latest.VMs), matches)
}

// anyNode reports whether a node of the newest state matches.
func anyNode(latest *newest.State, matches func(*logv1.Node) bool) bool {
	return slices.ContainsFunc(world.SortedValues(latest.Nodes), matches)
}

// hasActiveEpoch reports whether a node, which may be nil, is a host with an active epoch.
func hasActiveEpoch(node *logv1.Node) bool {
	return node.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
}

// bothPlacements returns the placement of a VM, and the one on the other host of its migration. Each may be nil, as may the VM.
func bothPlacements(vm *logv1.VM) [2]*logv1.Placement {
	return [2]*logv1.Placement{vm.GetPlacement(), vm.GetMigration().GetOther()}
}

// placedAt returns the index of the entry that has placed a VM, or 0. The VM may be nil.
func placedAt(vm *logv1.VM) uint64 { return vm.GetPlacement().GetIncarnation().GetIndex() }

// isSamePlacement reports whether two records of a VM are both placed, on the same host and as the same incarnation.
func isSamePlacement(a, b *logv1.VM) bool {
	p := a.GetPlacement()
	q := b.GetPlacement()
	if p == nil || q == nil {
		return false
	}
	return p.NodeId == q.NodeId && logv1.Equal(p.Incarnation, q.Incarnation)
}

// isInstanceOf reports whether an instance has the incarnation of a placement.
func isInstanceOf(i shim.Instance, p *logv1.Placement) bool {
	return p.Incarnation.GetIndex() == i.Index && p.Incarnation.GetGeneration() == i.Generation
}

// requestedRuns returns how many runs of a VM were requested, by its user or on behalf of its host.
func requestedRuns(vm *logv1.VM) uint32 { return vm.GetRunGeneration() + vm.GetPlacement().GetStarts() }

// isUnanswered reports whether the client of an operation has not learned its outcome.
func isUnanswered(op *client.Operation) bool { return op.Unknown || op.Return == 0 }

// requestKey returns the key under which the state records the answer to a command.
func requestKey(cmd *logv1.Command) string { return cmd.Principal + "\x00" + cmd.RequestId }

// newAnswerIn returns the record of a change if that is the answer to the request in the same entry, or nil.
func newAnswerIn(change *cluster.Change) *logv1.DedupeRecord {
	answer, _ := change.Record.(*logv1.DedupeRecord)
	if answer == nil || answer.Index != change.Index {
		return nil
	}
	return answer
}

// isChangedAgain reports whether a later change of the same entry has the key of changes[i].
func isChangedAgain(changes []cluster.Change, i int) bool {
	return slices.ContainsFunc(changes[i+1:], func(later cluster.Change) bool { return later.Key == changes[i].Key })
}

// isStillBroken reports whether a machine was left out of the healing.
func (w *env) isStillBroken(m *world.Machine) bool { return slices.Contains(w.StillBroken, m) }

// isFullyHealed reports whether no machine was left out of the healing.
func (w *env) isFullyHealed() bool { return len(w.StillBroken) == 0 }

// nanosPerMs converts the milliseconds of records to the nanoseconds of clocks.
const nanosPerMs = 1_000_000

// isRespondingMember reports whether a machine belongs to the present cluster, and a state shows it as a host that responds.
func (w *env) isRespondingMember(state *cluster.State, m *world.Machine) bool {
	node := state.Node(m.ID)
	isMember := m.IsMember && m.Generation == w.Generation
	return isMember && fit.Responds(node) && !node.Lost
}

// isSameMessage reports whether two messages are equal. Records share their unchanged parts, so the pointers usually decide.
func isSameMessage[M interface {
	comparable
	proto.Message
}](a, b M) bool {
	return a == b || logv1.Equal(a, b)
}

// mustConverge reports whether a machine must come to rest. While some machines stay broken, those with busy operators need not.
func (w *env) mustConverge(m *world.Machine) bool {
	if w.isFullyHealed() {
		return true
	}
	return !w.isStillBroken(m) && !m.Busy
}

// takesVMs reports whether a node may get new VMs.
func takesVMs(n *logv1.Node) bool {
	return isUsableHost(n) && !n.Lost && n.Host.Facts.GetDiskShortage() == nil
}
