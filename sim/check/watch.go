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
func (x *watcher) checkEvents(v *cluster.State) {
	if x.watchedRevision == 0 || x.watchedRevision < x.eventsAfter || v.Meta().Generation != x.w.Generation {
		return
	}
	first, _ := slices.BinarySearch(x.events, x.watchedRevision+1)
	end, _ := slices.BinarySearch(x.events, v.Revision()+1)
	if news, ok := v.Since(x.watchedRevision, true); !ok {
		x.w.CountEvent("EventsCompacted")
	} else if len(news.Events) != end-first {
		x.w.FailRun("a watcher knows what is there", "from revision %d to %d: the watch has %d of %d events",
			x.watchedRevision, v.Revision(), len(news.Events), end-first)
	}
}

// ReadsOptions is the promise about pages, filters and waiting reads.
const ReadsOptions = "a read follows its options"

// checkPages lists the VMs in pages of a random size, and the events after a revision. Both must agree with a watch.
func (x *watcher) checkPages(v *cluster.State) {
	all, _ := v.Since(0, false)
	slices.SortFunc(all.VMs, func(a, b *logv1.VM) int { return cmp.Compare(a.Name, b.Name) })
	for rest, after := all.VMs, ""; len(rest) > 0; {
		var page []*logv1.VM
		size := 1 + x.rand.IntN(len(rest))
		v.VMs(after, func(vm *logv1.VM) bool {
			page = append(page, vm)
			return len(page) < size
		})
		if !slices.EqualFunc(page, rest[:size], func(a, b *logv1.VM) bool { return shownOf(v.One(a.Name).VM) == shownOf(b) && a.Name == b.Name }) {
			x.w.FailRun(ReadsOptions, "at revision %d, the %d VMs after %q differ from those of a watch", v.Revision(), size, after)
		}
		after = rest[size-1].Name
		rest = rest[size:]
	}
	x.checkFilters(v)
	news, ok := v.Since(x.watchedRevision, true)
	events := slices.Collect(func(yield func(*logv1.Event) bool) { v.Events(x.watchedRevision, yield) })
	if ok && !slices.Equal(events, news.Events) {
		x.w.FailRun(ReadsOptions, "%d events follow revision %d, and a watch has %d", len(events), x.watchedRevision, len(news.Events))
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
	in := core.Request{Timeout: int64(watchTimeout) >> x.rand.IntN(2)}
	sentAt := w.Now
	if !x.needsQuorum { // most reads wait for the next revision, some for a later one, and some for none
		in.After = chance.Pick(x.rand, x.watchedRevision, x.watchedRevision, x.watchedRevision+3, 0)
		in.Stale = true
	}
	attempt := w.NextAttempt()
	server := servers[x.server%len(servers)]
	x.waiting = attempt
	w.SendRequest(&world.Request{Server: server, Input: in, Rand: x.rand, OnResponse: func(o world.Response) {
		if r := o.Reply; r != nil && r.View != nil && in.After != 0 && r.View.Revision() <= in.After && w.Now-sentAt < in.Timeout/2 {
			w.FailRun(ReadsOptions, "%s returns revision %d before the timeout, to a read after %d", server.Name, r.View.Revision(), in.After)
		}
		if x.waiting == attempt {
			x.handlePoll(server, o)
		}
	}})
	w.RunLater(int64(2*watchTimeout), func() {
		if x.waiting == attempt { // the server has not responded
			x.needsQuorum = true
			x.pollServer()
		}
	})
}

func (x *watcher) handlePoll(server *world.Machine, o world.Response) {
	x.waiting = 0
	if o.Reply == nil || o.Reply.View == nil {
		x.needsQuorum = true // refused, or the connection broke
		x.schedulePoll(100 * time.Millisecond)
		return
	}
	v := o.Reply.View
	if x.needsQuorum && v.Revision() < x.watchedRevision {
		x.w.FailRun("a watcher knows what is there", "%s is at %d, as a quorum has it, and the watcher has received %d before",
			server.Name, v.Revision(), x.watchedRevision)
		return
	}
	// If nothing has changed, check next that the server still has a quorum.
	x.needsQuorum = !x.needsQuorum && v.Revision() <= x.watchedRevision
	x.applyChanges(v)
	x.schedulePoll(0)
}

// applyChanges applies the changes since the watcher's revision, and compares the result with the
// state.
func (x *watcher) applyChanges(v *cluster.State) {
	if v.Revision() <= x.watchedRevision {
		return
	}
	x.checkEvents(v)
	if x.rand.IntN(8) == 0 {
		x.checkPages(v)
	}
	news, ok := v.Since(x.watchedRevision, false)
	if !ok {
		x.w.CountEvent("Compacted")
		x.resetCopy()
		return
	}
	for _, r := range news.Removed {
		switch r.Kind {
		case logv1.Kind_KIND_VM:
			delete(x.vms, r.Uid)
		case logv1.Kind_KIND_NODE:
			delete(x.nodes, r.NodeId)
		default:
			delete(x.others, r.Kind.String()+r.Uid)
		}
	}
	duplicate := ""
	reported := map[string]bool{}
	for _, vm := range news.VMs {
		if reported[vm.Uid] {
			duplicate = vm.Uid
		}
		x.vms[vm.Uid] = shownOf(vm)
		reported[vm.Uid] = true
	}
	for _, n := range news.Nodes {
		x.nodes[n.Id] = n.Revision
	}
	for _, o := range news.Volumes {
		x.others[logv1.Kind_KIND_VOLUME.String()+o.Uid] = o.Revision
	}
	for _, o := range news.Networks {
		x.others[logv1.Kind_KIND_NETWORK.String()+o.Uid] = o.Revision
	}
	for _, o := range news.Snapshots {
		x.others[logv1.Kind_KIND_SNAPSHOT.String()+o.Uid] = o.Revision
	}
	for _, o := range news.Images {
		x.others[logv1.Kind_KIND_IMAGE.String()+o.Digest] = o.Revision
	}
	from := x.watchedRevision
	x.watchedRevision = v.Revision()
	x.w.checks["watch"]++
	if why := x.findDifference(v); why != "" || duplicate != "" {
		x.w.FailRun("a watcher knows what is there", "from revision %d to %d: %s%s", from, x.watchedRevision, why, duplicate)
	}
}

// findDifference describes a difference between the watcher's copy and the state, or returns "".
func (x *watcher) findDifference(v *cluster.State) (why string) {
	vms := 0
	nodes := 0
	v.VMs("", func(vm *logv1.VM) bool {
		vms++
		if is := shownOf(v.Shown(vm)); x.vms[vm.Uid] != is {
			why = fmt.Sprintf("of VM %s the watcher has %v, and it is %v", vm.Uid, x.vms[vm.Uid], is)
		}
		return why == ""
	})
	v.Nodes(func(n *logv1.Node) bool {
		nodes++
		if x.nodes[n.Id] != n.Revision {
			why = fmt.Sprintf("of node %s the watcher has revision %d, and it is at %d", n.Name, x.nodes[n.Id], n.Revision)
		}
		return why == ""
	})
	others := 0
	is := func(kind logv1.Kind, r cluster.Resource) bool {
		others++
		if known := x.others[kind.String()+cluster.UIDOf(r)]; known != r.GetRevision() {
			why = fmt.Sprintf("of %v %s the watcher has revision %d, and it is at %d", kind, cluster.UIDOf(r), known, r.GetRevision())
		}
		return why == ""
	}
	v.Volumes(func(o *logv1.ClusterVolume) bool { return o.Owner != "" || is(logv1.Kind_KIND_VOLUME, o) }) // own disks are not listed
	v.Networks(func(o *logv1.ClusterNetwork) bool { return is(logv1.Kind_KIND_NETWORK, o) })
	v.Snapshots(func(o *logv1.VMSnapshot) bool { return is(logv1.Kind_KIND_SNAPSHOT, o) })
	v.Artifacts(func(o *logv1.ArtifactRecord) bool { return is(logv1.Kind_KIND_IMAGE, o) })
	if why == "" && others != len(x.others) {
		why = fmt.Sprintf("the watcher has %d volumes, networks, snapshots and images, and there are %d", len(x.others), others)
	}
	if why == "" && (vms != len(x.vms) || nodes != len(x.nodes)) {
		why = fmt.Sprintf("the watcher has %d VMs and %d nodes, and there are %d and %d", len(x.vms), len(x.nodes), vms, nodes)
	}
	return why
}
