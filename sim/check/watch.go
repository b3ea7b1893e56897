package check

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// watcher is a client that checks watches. At every revision, its copy must equal the state, and a
// step must contain no duplicates. Revisions only grow, also across servers. After a restore, the
// watcher's old position must force a complete read.
//
// Like rpc's Watch, the watcher does a linearizable read first and now and then. In between, it
// waits for changes in the server's local state. The watcher is sometimes slow, and changes servers
// after a timeout or at random.
type watcher struct {
	w               *env
	rand            *rand.Rand
	server          int // the index of its server
	watchedRevision uint64
	vms             map[string]watchedVM // by uid
	nodes           map[uint64]uint64    // revision by id
	others          map[string]uint64    // revisions of volumes, networks, snapshots and images, by kind and uid
	waiting         uint64               // the open attempt, or 0
	needsQuorum     bool                 // the next read must be linearizable
	events          []uint64             // the index of each event in the log after eventsAfter
	eventsAfter     uint64
}

// watchedVM is the watcher's copy of a VM.
type watchedVM struct {
	revision uint64
	phase    logv1.Phase
}

func shownOf(vm *logv1.VM) watchedVM { return watchedVM{vm.Revision, vm.GetStatus().GetPhase()} }

const watchTimeout = 4 * time.Second

const watchIsComplete = "a watcher knows what is there"

// The values of the second argument of State.Since.
const (
	withEvents    = true
	withoutEvents = false
)

// StartWatcher starts a client that watches the cluster, and checks what it receives.
func (c *Checkers) StartWatcher() {
	x := &watcher{w: c.w, rand: c.w.Stream("watcher")}
	x.resetCopy()
	x.followEvents()
	x.schedulePoll(0)
}

// followEvents records the events of the log, also those that the state drops in the same entry.
func (x *watcher) followEvents() {
	x.eventsAfter = x.w.Newest.Index
	on(x.w, func(e world.StateLoaded) {
		if e.Gap {
			x.eventsAfter = e.State.Revision()
			x.events = nil
		}
	})
	on(x.w, func(e world.EntryApplied) {
		for i := range e.Changes {
			if _, ok := e.Changes[i].Record.(*logv1.Event); ok {
				x.events = append(x.events, e.Changes[i].Index)
			}
		}
	})
}

// checkEvents checks that a watch of events gets all since the watcher's revision, or is refused.
func (x *watcher) checkEvents(state *cluster.State) {
	knowsAllEvents := x.watchedRevision != 0 && x.watchedRevision >= x.eventsAfter
	if !knowsAllEvents || state.Meta().Generation != x.w.Generation {
		return
	}

	delta, ok := state.Since(x.watchedRevision, withEvents)
	if !ok {
		x.w.CountEvent("EventsCompacted")
		return
	}

	first, _ := slices.BinarySearch(x.events, x.watchedRevision+1)
	end, _ := slices.BinarySearch(x.events, state.Revision()+1)
	if len(delta.Events) != end-first {
		x.w.FailRun(watchIsComplete, "from revision %d to %d: the watch has %d of %d events",
			x.watchedRevision, state.Revision(), len(delta.Events), end-first)
	}
}

// ReadsOptions is the promise about pages, filters and waiting reads.
const ReadsOptions = "a read follows its options"

// checkPages lists the VMs in pages of a random size. The pages must agree with a watch.
func (x *watcher) checkPages(state *cluster.State) {
	watched, _ := state.Since(0, withoutEvents)
	rest := watched.VMs
	slices.SortFunc(rest, func(a, b *logv1.VM) int { return cmp.Compare(a.Name, b.Name) })
	agree := func(listed, inWatch *logv1.VM) bool {
		return listed.Name == inWatch.Name && shownOf(state.VMDetails(listed.Name).VM) == shownOf(inWatch)
	}

	after := ""
	for len(rest) > 0 {
		size := 1 + x.rand.IntN(len(rest))
		var page []*logv1.VM
		state.VMs(after, func(vm *logv1.VM) bool {
			page = append(page, vm)
			return len(page) < size
		})
		if !slices.EqualFunc(page, rest[:size], agree) {
			x.w.FailRun(ReadsOptions, "at revision %d, the %d VMs after %q differ from those of a watch", state.Revision(), size, after)
		}

		after = rest[size-1].Name
		rest = rest[size:]
	}
}

// checkEventList lists the events after the watcher's revision. The list must agree with a watch.
func (x *watcher) checkEventList(state *cluster.State) {
	delta, ok := state.Since(x.watchedRevision, withEvents)
	events := slices.Collect(func(yield func(*logv1.Event) bool) { state.Events(x.watchedRevision, yield) })
	if ok && !slices.Equal(events, delta.Events) {
		x.w.FailRun(ReadsOptions, "%d events follow revision %d, and a watch has %d", len(events), x.watchedRevision, len(delta.Events))
	}
}

func (x *watcher) resetCopy() {
	x.watchedRevision = 0
	x.vms = map[string]watchedVM{}
	x.nodes = map[uint64]uint64{}
	x.others = map[string]uint64{}
	x.needsQuorum = true
}

func (x *watcher) schedulePoll(after time.Duration) {
	if chance.Occurs(x.rand, 0.02) { // a slow consumer
		after += time.Duration(chance.Uniform(x.rand, time.Second, time.Minute))
	}
	x.w.RunLater(int64(after)+chance.Exponential(x.rand, 50*time.Millisecond, 10*time.Second), x.pollServer)
}

func (x *watcher) pollServer() {
	w := x.w
	servers := w.ServerMachines()
	if x.needsQuorum || chance.Occurs(x.rand, 0.05) {
		x.server = x.rand.IntN(len(servers))
		x.needsQuorum = true
	}

	in := x.drawRead()
	sentAt := w.Now
	attempt := w.NextAttempt()
	server := servers[x.server%len(servers)]
	x.waiting = attempt

	onResponse := func(response world.Response) {
		x.checkHasWaited(server, in, sentAt, response)
		if x.waiting == attempt {
			x.handlePoll(server, response)
		}
	}
	w.SendRequest(&world.Request{Server: server, Input: in, Rand: x.rand, OnResponse: onResponse})

	w.RunLater(int64(2*watchTimeout), func() {
		if x.waiting == attempt { // the server has not responded
			x.needsQuorum = true
			x.pollServer()
		}
	})
}

// drawRead returns the next read, with the whole timeout or half of it.
func (x *watcher) drawRead() core.Request {
	in := core.Request{Timeout: int64(watchTimeout) >> x.rand.IntN(2)}
	if !x.needsQuorum { // most reads wait for the next revision, some for a later one, and some for none
		in.After = chance.Pick(x.rand, x.watchedRevision, x.watchedRevision, x.watchedRevision+3, 0)
		in.Stale = true
	}
	return in
}

// checkHasWaited checks that a read after a revision returns a later one, or has waited for its timeout.
func (x *watcher) checkHasWaited(server *world.Machine, in core.Request, sentAt int64, response world.Response) {
	if in.After == 0 || response.Reply == nil || response.Reply.View == nil {
		return
	}

	revision := response.Reply.View.Revision()
	isEarly := x.w.Now-sentAt < in.Timeout/2
	if revision <= in.After && isEarly {
		x.w.FailRun(ReadsOptions, "%s returns revision %d before the timeout, to a read after %d", server.Name, revision, in.After)
	}
}

func (x *watcher) handlePoll(server *world.Machine, response world.Response) {
	x.waiting = 0
	if response.Reply == nil || response.Reply.View == nil {
		x.needsQuorum = true // refused, or the connection broke
		x.schedulePoll(100 * time.Millisecond)
		return
	}

	state := response.Reply.View
	if x.needsQuorum && state.Revision() < x.watchedRevision {
		x.w.FailRun(watchIsComplete, "%s is at %d, as a quorum has it, and the watcher has received %d before",
			server.Name, state.Revision(), x.watchedRevision)
		return
	}

	// If nothing has changed, check next that the server still has a quorum.
	x.needsQuorum = !x.needsQuorum && state.Revision() <= x.watchedRevision
	x.applyChanges(state)
	x.schedulePoll(0)
}

// applyChanges applies the changes since the watcher's revision, and compares the result with the
// state.
func (x *watcher) applyChanges(state *cluster.State) {
	if state.Revision() <= x.watchedRevision {
		return
	}

	x.checkEvents(state)
	if x.rand.IntN(8) == 0 {
		x.checkPages(state)
		x.checkFilters(state)
		x.checkEventList(state)
	}

	delta, ok := state.Since(x.watchedRevision, withoutEvents)
	if !ok {
		x.w.CountEvent("Compacted")
		x.resetCopy()
		return
	}
	duplicate := x.updateCopy(delta)
	from := x.watchedRevision
	x.watchedRevision = state.Revision()

	x.w.checks["watch"]++
	if why := x.findDifference(state); why != "" || duplicate != "" {
		x.w.FailRun(watchIsComplete, "from revision %d to %d: %s%s", from, x.watchedRevision, why, duplicate)
	}
}

// otherKey returns the key of a resource in watcher.others.
func otherKey(kind logv1.Kind, uid string) string { return kind.String() + uid }

// updateCopy applies one step of a watch, and returns the uid of a VM that occurs twice in it, or "".
func (x *watcher) updateCopy(delta cluster.Delta) (duplicate string) {
	for _, removed := range delta.Removed {
		switch removed.Kind {
		case logv1.Kind_KIND_VM:
			delete(x.vms, removed.Uid)
		case logv1.Kind_KIND_NODE:
			delete(x.nodes, removed.NodeId)
		default:
			delete(x.others, otherKey(removed.Kind, removed.Uid))
		}
	}

	reported := map[string]bool{}
	for _, vm := range delta.VMs {
		if reported[vm.Uid] {
			duplicate = vm.Uid
		}
		x.vms[vm.Uid] = shownOf(vm)
		reported[vm.Uid] = true
	}

	for _, node := range delta.Nodes {
		x.nodes[node.Id] = node.Revision
	}
	for _, volume := range delta.Volumes {
		x.others[otherKey(logv1.Kind_KIND_VOLUME, volume.Uid)] = volume.Revision
	}
	for _, network := range delta.Networks {
		x.others[otherKey(logv1.Kind_KIND_NETWORK, network.Uid)] = network.Revision
	}
	for _, snapshot := range delta.Snapshots {
		x.others[otherKey(logv1.Kind_KIND_SNAPSHOT, snapshot.Uid)] = snapshot.Revision
	}
	for _, image := range delta.Images {
		x.others[otherKey(logv1.Kind_KIND_IMAGE, image.Digest)] = image.Revision
	}
	return duplicate
}

// findDifference describes a difference between the watcher's copy and the state, or returns "".
func (x *watcher) findDifference(state *cluster.State) (why string) {
	vms := 0
	state.VMs("", func(vm *logv1.VM) bool {
		vms++
		if shown := shownOf(state.WithDerivedStatus(vm)); x.vms[vm.Uid] != shown {
			why = fmt.Sprintf("of VM %s the watcher has %v, and it is %v", vm.Uid, x.vms[vm.Uid], shown)
		}
		return why == ""
	})

	nodes := 0
	state.Nodes(func(node *logv1.Node) bool {
		nodes++
		if x.nodes[node.Id] != node.Revision {
			why = fmt.Sprintf("of node %s the watcher has revision %d, and it is at %d", node.Name, x.nodes[node.Id], node.Revision)
		}
		return why == ""
	})

	others := 0
	compare := func(kind logv1.Kind, r cluster.Resource) bool {
		others++
		if known := x.others[otherKey(kind, cluster.UIDOf(r))]; known != r.GetRevision() {
			why = fmt.Sprintf("of %v %s the watcher has revision %d, and it is at %d", kind, cluster.UIDOf(r), known, r.GetRevision())
		}
		return why == ""
	}
	state.Volumes(func(volume *logv1.ClusterVolume) bool {
		if !isListedVolume(volume) {
			return true
		}
		return compare(logv1.Kind_KIND_VOLUME, volume)
	})
	state.Networks(func(network *logv1.ClusterNetwork) bool { return compare(logv1.Kind_KIND_NETWORK, network) })
	state.Snapshots(func(snapshot *logv1.VMSnapshot) bool { return compare(logv1.Kind_KIND_SNAPSHOT, snapshot) })
	state.Artifacts(func(image *logv1.ArtifactRecord) bool { return compare(logv1.Kind_KIND_IMAGE, image) })
	if why != "" {
		return why
	}

	// The copy has all of the state, so it differs only if it has more.
	if others != len(x.others) {
		return fmt.Sprintf("the watcher has %d volumes, networks, snapshots and images, and there are %d", len(x.others), others)
	}
	if vms != len(x.vms) || nodes != len(x.nodes) {
		return fmt.Sprintf("the watcher has %d VMs and %d nodes, and there are %d and %d", len(x.vms), len(x.nodes), vms, nodes)
	}
	return ""
}
