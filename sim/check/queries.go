package check

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
)

const (
	explained = "an explanation agrees with the scheduler"
	// maxQueried limits the VMs and nodes that queriesChecker asks about, for large worlds.
	maxQueried = 16
)

// queriesChecker checks the answers that are computed from a state:
//   - 'vm explain' marks the VM's host, and finds no suitable host for a VM that waits for one.
//   - The dry run of a drain lists each VM of the host once, and moves none to a cordoned host.
//   - A server that has just loaded the state gives the same answers, also to hosts.
type queriesChecker struct {
	queriedAt uint64 // the index of the last check
}

func (ck *queriesChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.queriedAt = 0 })
	on(w, func(e world.StateLoaded) {
		if index := w.Newest.Index; index > ck.queriedAt+ck.queriedAt/2 { // less often as the state grows
			ck.queriedAt = index
			w.checkQueries(e.State)
		}
	})
}

func (w *env) checkQueries(v *cluster.State) {
	w.checks["queries"]++
	loaded, err := cluster.Load(func(yield func(key, value []byte) bool) {
		for key, record := range v.AllRecords() {
			if _, isAnswer := record.(*logv1.DedupeRecord); !isAnswer && !yield([]byte(key), logv1.Encode(record)) { // no query reads an answer
				return
			}
		}
	})
	if err != nil {
		w.FailRun("a node opens what its disk holds", "index %d: %v", v.Revision(), err)
		return
	}
	is := w.runQueries(v)
	want := w.runQueries(loaded)
	for i := range min(len(is), len(want)) {
		if !proto.Equal(is[i], want[i]) {
			w.FailRun("a restart changes no answer", "index %d: the answer is %v, and after a restart %v", v.Revision(), is[i], want[i])
		}
	}
}

// runQueries checks and returns the answers about the first VMs and hosts.
func (w *env) runQueries(v *cluster.State) (answers []proto.Message) {
	v.VMs("", func(vm *logv1.VM) bool {
		answers = append(answers, w.explainVM(v, vm, 0), w.explainVM(v, vm, 2))
		return len(answers) < 2*maxQueried
	})
	var hosts []*logv1.Node
	v.Nodes(func(n *logv1.Node) bool {
		if n.Host == nil {
			return true
		}
		hosts = append(hosts, n)
		for _, move := range append(w.predictDrain(v, hosts[len(hosts)-1:]), w.predictDrain(v, hosts[max(0, len(hosts)-2):])...) {
			answers = append(answers, move)
		}
		g := &logv1.Grant{NodeId: n.Id, Preparations: v.Preparations(n.Id), Snapshots: v.KeptSnapshots(n.Id)}
		g.To, g.Assignments = v.Assignments(n.Id, 0)
		g.VolumeRevision, g.Volumes = v.VolumeOrders(n.Id)
		answers = append(answers, g)
		return len(hosts) < maxQueried
	})
	return answers
}

// explainVM checks and returns the explanation of a VM, with at most limit hosts. 0: all.
func (w *env) explainVM(v *cluster.State, vm *logv1.VM, limit int) proto.Message {
	e, _ := v.Explain(vm.Name, limit)
	waits := slices.Contains([]vocab.VMReason{vocab.NoHostFits, vocab.NoHostCan}, vocab.ReasonOf(vm.Status)) && !v.Meta().PlaceMore && vm.Migration.GetOther() == nil
	for _, verdict := range e.Verdicts {
		if verdict.Chosen != (verdict.NodeId == vm.Placement.GetNodeId()) || (verdict.Fits && waits && !isPlacementDue(v)) {
			w.FailRun(explained, "index %d: %s has the status %v and the placement %v, and the verdict is %v",
				v.Revision(), vm.Name, vm.Status, vm.Placement, verdict)
		}
	}
	return e
}

// isPlacementDue reports whether the leader's next pass will place a VM. promptChecker limits the time until then.
func isPlacementDue(v *cluster.State) (isDue bool) {
	replanned(v.Freeze()).Events(v.Revision(), func(e *logv1.Event) bool {
		isDue = vocab.TypeOf(e) == vocab.EventVMPlaced
		return !isDue
	})
	return isDue
}

// predictDrain checks and returns the dry run of a drain of some hosts.
func (w *env) predictDrain(v *cluster.State, hosts []*logv1.Node) []*logv1.DrainMove {
	var listed, placed []string
	moves := v.DrainMoves(hosts[0].Id%2 == 0, hosts...)
	for _, move := range moves {
		listed = append(listed, move.From+"/"+move.Vm)
		to := v.NodeByName(move.Node)
		if move.Message == "" || move.Step == logv1.DrainStep_DRAIN_STEP_NEXT && (slices.Contains(hosts, to) || to.GetCordoned()) {
			w.FailRun(explained, "index %d: the dry run of a drain of %d hosts has %v", v.Revision(), len(hosts), move)
		}
	}
	for _, n := range hosts {
		v.Placed(n.Id, func(vm *logv1.VM) bool {
			placed = append(placed, n.Name+"/"+vm.Name)
			return true
		})
	}
	slices.Sort(listed)
	slices.Sort(placed)
	if !slices.Equal(listed, placed) {
		w.FailRun(explained, "index %d: the dry run of a drain lists %v, want %v", v.Revision(), listed, placed)
	}
	return moves
}
