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

func (w *env) checkQueries(state *cluster.State) {
	w.checks["queries"]++
	const withAnswers = false // no query reads an answer
	loaded, err := reload(state, withAnswers)
	if err != nil {
		w.FailRun("a node opens what its disk holds", "index %d: %v", state.Revision(), err)
		return
	}

	got := w.runQueries(state)
	want := w.runQueries(loaded)
	for i := range min(len(got), len(want)) {
		if !proto.Equal(got[i], want[i]) {
			w.FailRun("a restart changes no answer", "index %d: the answer is %v, and after a restart %v",
				state.Revision(), got[i], want[i])
		}
	}
}

// reload returns the state that a server would load from the records of another one.
func reload(state *cluster.State, withAnswers bool) (*cluster.State, error) {
	return cluster.Load(func(yield func(key, value []byte) bool) {
		for key, record := range state.AllRecords() {
			if _, isAnswer := record.(*logv1.DedupeRecord); isAnswer && !withAnswers {
				continue
			}
			if !yield([]byte(key), logv1.Encode(record)) {
				return
			}
		}
	})
}

// runQueries checks and returns the answers about the first VMs and hosts.
func (w *env) runQueries(state *cluster.State) (answers []proto.Message) {
	state.VMs("", func(vm *logv1.VM) bool {
		const (
			allHosts = 0
			twoHosts = 2
		)
		answers = append(answers, w.explainVM(state, vm, allHosts), w.explainVM(state, vm, twoHosts))
		return len(answers) < 2*maxQueried
	})

	var hosts []*logv1.Node
	for node := range state.Nodes {
		if node.Host == nil {
			continue
		}
		hosts = append(hosts, node)

		// Each host is drained alone, and together with the previous one.
		alone := w.predictDrain(state, []*logv1.Node{node})
		withPrevious := w.predictDrain(state, hosts[max(0, len(hosts)-2):])
		for _, move := range slices.Concat(alone, withPrevious) {
			answers = append(answers, move)
		}

		answers = append(answers, fullGrant(state, node.Id))
		if len(hosts) == maxQueried {
			break
		}
	}
	return answers
}

// fullGrant returns all lists that a host gets from a state.
func fullGrant(state *cluster.State, node uint64) *logv1.Grant {
	grant := &logv1.Grant{NodeId: node, Roots: state.DesiredRoots(node), Snapshots: state.KeptSnapshots(node)}
	grant.To, grant.Assignments = state.Assignments(node, 0)
	grant.VolumeRevision, grant.Volumes = state.DesiredVolumes(node)
	return grant
}

// explainVM checks and returns the explanation of a VM, with at most limit hosts. 0: all.
func (w *env) explainVM(state *cluster.State, vm *logv1.VM, limit int) proto.Message {
	explanation, _ := state.Explain(vm.Name, limit)
	showsNoHost := isOneOf(vocab.ReasonOf(vm.Status), vocab.NoHostFits, vocab.NoHostCan)
	waits := showsNoHost && !state.Meta().PlaceMore && vm.Migration.GetOther() == nil

	for _, verdict := range explanation.Verdicts {
		isHostOfVM := verdict.NodeId == vm.Placement.GetNodeId()
		fitsWaitingVM := verdict.Fits && waits
		if verdict.Chosen != isHostOfVM || (fitsWaitingVM && !isPlacementDue(state)) {
			w.FailRun(explained, "index %d: %s has the status %v and the placement %v, and the verdict is %v",
				state.Revision(), vm.Name, vm.Status, vm.Placement, verdict)
		}
	}
	return explanation
}

// isPlacementDue reports whether the leader's next pass will place a VM. promptChecker limits the time until then.
func isPlacementDue(state *cluster.State) (isDue bool) {
	replanned(state.ReadOnlyCopy()).Events(state.Revision(), func(e *logv1.Event) bool {
		isDue = vocab.TypeOf(e) == vocab.EventVMPlaced
		return !isDue
	})
	return isDue
}

// predictDrain checks and returns the dry run of a drain of some hosts.
func (w *env) predictDrain(state *cluster.State, hosts []*logv1.Node) []*logv1.DrainMove {
	stopLocal := hosts[0].Id%2 == 0 // covers both variants without a random number
	moves := state.DrainMoves(stopLocal, hosts...)

	var listed []string
	for _, move := range moves {
		listed = append(listed, move.From+"/"+move.Vm)

		target := state.NodeByName(move.Node)
		isTargetClosed := slices.Contains(hosts, target) || target.GetCordoned()
		movesToClosedHost := move.Step == logv1.DrainStep_DRAIN_STEP_NEXT && isTargetClosed
		if move.Message == "" || movesToClosedHost {
			w.FailRun(explained, "index %d: the dry run of a drain of %d hosts has %v", state.Revision(), len(hosts), move)
		}
	}

	var placed []string
	for _, n := range hosts {
		state.Placed(n.Id, func(vm *logv1.VM) bool {
			placed = append(placed, n.Name+"/"+vm.Name)
			return true
		})
	}

	slices.Sort(listed)
	slices.Sort(placed)
	if !slices.Equal(listed, placed) {
		w.FailRun(explained, "index %d: the dry run of a drain lists %v, want %v", state.Revision(), listed, placed)
	}
	return moves
}
