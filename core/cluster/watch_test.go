package cluster

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// watcher rebuilds the state from the results of Since.
type watcher struct {
	revision uint64
	vms      map[string]*logv1.VM // by uid
	nodes    map[uint64]*logv1.Node
	events   int
}

func newWatcher() *watcher {
	return &watcher{vms: map[string]*logv1.VM{}, nodes: map[uint64]*logv1.Node{}}
}

// catchUp applies the delta, and returns an error if the result differs from the state.
func (w *watcher) catchUp(s *State) error {
	n, ok := s.Since(w.revision, true)
	if !ok {
		return fmt.Errorf("%d is too long ago", w.revision)
	}
	for _, r := range n.Removed {
		if r.Uid != "" {
			if w.vms[r.Uid] == nil {
				continue // created and deleted since the last call
			}
			delete(w.vms, r.Uid)
		} else {
			delete(w.nodes, r.NodeId)
		}
	}
	told := map[string]bool{}
	for _, vm := range n.VMs {
		if told[vm.Uid] {
			return fmt.Errorf("%s is told twice", vm.Uid)
		}
		told[vm.Uid] = true
		w.vms[vm.Uid] = vm
	}
	for _, n := range n.Nodes {
		w.nodes[n.Id] = n
	}
	w.events += len(n.Events)
	w.revision = s.Revision()
	vms := map[string]*logv1.VM{}
	nodes := map[uint64]*logv1.Node{}
	events := 0
	s.VMs("", func(vm *logv1.VM) bool { vms[vm.Uid] = s.WithDerivedStatus(vm); return true })
	s.Nodes(func(n *logv1.Node) bool { nodes[n.Id] = n; return true })
	s.Events(0, func(*logv1.Event) bool { events++; return true })
	if !maps.EqualFunc(w.vms, vms, equalMessages) || !maps.EqualFunc(w.nodes, nodes, equalMessages) || w.events != events {
		return fmt.Errorf("the watcher knows %v, %v, %d events, and there are %v, %v, %d", w.vms, w.nodes, w.events, vms, nodes, events)
	}
	return nil
}

func equalMessages[M proto.Message](a, b M) bool { return proto.Equal(a, b) }

// A watcher's copy equals the state, however often it calls Since.
func TestSinceReproducesState(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := singleNodeScene(t)
		s.bootHost("n1")
		often := newWatcher()
		seldom := newWatcher()
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			s.randomStep(t)
			for _, w := range []*watcher{often, seldom} {
				if w == seldom && rapid.IntRange(0, 7).Draw(t, "seldom") != 0 {
					continue
				}
				if err := w.catchUp(s.State); err != nil {
					t.Fatal(err)
				}
			}
		}
	})
}

func TestSinceListsAVMThatWasCreatedAndDeletedAsRemoved(t *testing.T) {
	s := newScene(t, "ant")
	before := s.index
	uid := s.addVM("web", imageSpec()).Uid
	s.deleteAndAck("web")
	wantEqual(t, s.VM("web"), nil)

	delta, ok := s.Since(before, false)
	wantRule(t, "the watch resumes", ok, true)
	wantList(t, delta.Removed, &logv1.Removed{Kind: logv1.Kind_KIND_VM, Name: "web", Uid: uid, Revision: s.index})
}

// forgetfulScene returns a scene that keeps 20 removals and 2000 bytes of events, after 21 VMs came and went.
func forgetfulScene(t *testing.T) *scene {
	s := newScene(t, "ant")
	s.retention.Removals = 20
	s.retention.EventBytes = 2000
	s.retention.EventAge = 1 << 62
	for range s.retention.Removals + 1 {
		s.accept(createCmd("web", imageSpec()))
		s.deleteAndAck("web")
	}
	return s
}

func TestRemovalsAndEventsAreDroppedAtTheirLimits(t *testing.T) {
	s := forgetfulScene(t)
	wantThat(t, "the number of kept removals", s.tombstoneCount, s.retention.Removals)
	if s.eventBytes > s.retention.EventBytes {
		t.Errorf("the events take %d bytes, want at most %d", s.eventBytes, s.retention.EventBytes)
	}
}

func TestSinceFailsInsteadOfSkippingWhatWasDropped(t *testing.T) {
	for _, c := range []struct {
		name                               string
		missesRemoval, withEvents, resumes bool
	}{
		{name: "a watch that would miss a removal fails", missesRemoval: true},
		{name: "a watch that would miss events fails", withEvents: true},
		{name: "a watch without events resumes at the dropped removal", resumes: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := forgetfulScene(t)
			after := s.meta.RemovedFloor
			if c.missesRemoval {
				after--
			}

			_, ok := s.Since(after, c.withEvents)
			wantRule(t, "the watch resumes", ok, c.resumes)
		})
	}
}

func TestNewWatchGetsTheKeptEvents(t *testing.T) {
	s := forgetfulScene(t)
	delta, ok := s.Since(0, true)
	wantRule(t, "the watch begins", ok, true)
	wantRule(t, "the watch gets events", len(delta.Events) > 0, true)
	wantList(t, delta.Events, s.eventsAfter(0)...)
}

func TestNewWatchGetsNoRemovals(t *testing.T) {
	s := forgetfulScene(t)
	delta, ok := s.Since(0, true)
	wantRule(t, "the watch begins", ok, true)
	wantList(t, delta.Removed)
}

// A client that was away while thousands of VMs came and went has missed no event. Events that
// are older than a week are deleted.
func TestEventsAreKeptForAWeek(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	after := s.Revision()
	const vms = 4300
	for range vms {
		vm := s.request(createOp("a", 64, 1)).GetVm()
		s.request(&logv1.DeleteVMOp{Name: "a"})
		o := observationOf(vm, logv1.Phase_PHASE_DELETING)
		o.Removed = true
		o.AssignmentRevision = s.VM("a").AssignmentRevision
		s.sendReport("n1", o)
	}
	uids := map[string]bool{}
	delta, ok := s.Since(after, true)
	for _, e := range delta.Events {
		uids[e.VmUid] = true
	}
	if !ok || len(uids) != vms {
		t.Errorf("there are events of %d VMs of %d (%t)", len(uids), vms, ok)
	}
	s.now += 8 * 24 * 3600 * 1e9
	s.request(createOp("b", 64, 1))
	if _, ok := s.Since(after, true); ok {
		t.Error("events are kept for more than a week")
	}
}

// A migrating VM appears only once in the delta, even if both of its hosts changed.
func TestSinceListsMigratingVMOnce(t *testing.T) {
	s, vm := migratingScene(t)
	after := s.Revision()
	for _, id := range []uint64{vm.Placement.NodeId, vm.Migration.Other.NodeId} {
		s.apply(&logv1.SuspectOp{NodeId: id, Epoch: s.Node(id).Host.Epoch, Suspect: true})
	}
	n, ok := s.Since(after, false)
	if !ok || len(n.VMs) != 1 || n.VMs[0].Status.Phase != logv1.Phase_PHASE_UNREACHABLE {
		t.Fatalf("a delta of %d VMs: %v", len(n.VMs), n.VMs)
	}
}

// BenchmarkWithManyVMs measures the cost of readers in a large cluster: ReadOnlyCopy, and Since for one
// change.
func BenchmarkWithManyVMs(b *testing.B) {
	for _, n := range []int{100, 10_000} {
		s := singleNodeScene(b)
		s.bootHost("n1")
		for i := range n {
			s.request(createOp(fmt.Sprintf("vm%06d", i), 64, 1))
		}
		b.Run(fmt.Sprintf("freeze/vms=%d", n), func(b *testing.B) {
			for range b.N {
				s.ReadOnlyCopy()
			}
		})
		b.Run(fmt.Sprintf("since/vms=%d", n), func(b *testing.B) {
			for range b.N {
				if delta, ok := s.Since(s.Revision()-1, true); !ok || len(delta.VMs) == 0 {
					b.Fatal(delta)
				}
			}
		})
	}
}

func TestSinceListsEachChangedResourceOnce(t *testing.T) {
	s := resourcesScene(t)
	after := s.index
	for range 2 {
		for _, kind := range slices.Sorted(maps.Keys(sceneResources)) {
			s.accept(withTagChange(&logv1.PatchTagsOp{Kind: kind, Name: sceneResources[kind]}, &logv1.TagChange{}))
		}
	}
	volume := s.addVolume("more", 5, "")
	n, _ := s.Since(after, false)
	wantList(t, n.VMs, s.VM("web"))
	wantList(t, n.Nodes, s.node("ant"))
	wantList(t, n.Volumes, s.Volume("data"), volume)
	wantList(t, n.Networks, s.Network("lan"))
	wantList(t, n.Snapshots, s.Snapshot("snap"))
	wantList(t, n.Images, s.Image("web"))
	wantList(t, n.Events)
	n, _ = s.Since(0, true)
	wantList(t, n.Events, s.eventsAfter(0)...)
	n, _ = s.Since(s.index, true)
	wantEqual(t, reflect.ValueOf(n).IsZero(), true)
}

func TestSinceListsVMsOfAHostThatStopsResponding(t *testing.T) {
	s := equippedScene(t)
	web := s.runVM("web", onHost("ant", imageSpec()))
	db := s.runVM("db", onHost("ant", imageSpec()))
	s.suspect("ant", true)
	suspected := s.index
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})
	for after, want := range map[uint64][]*logv1.VM{db.Revision - 1: {s.WithDerivedStatus(db), s.WithDerivedStatus(web)}, db.Revision: {s.WithDerivedStatus(web), s.WithDerivedStatus(db)}, suspected: nil} {
		n, _ := s.Since(after, false)
		wantList(t, n.VMs, want...)
	}
}

func TestSinceResumesFromItsFloors(t *testing.T) {
	s := equippedScene(t)
	s.retention.Removals = 2
	var removed []*logv1.Removed
	for range 3 {
		uid := s.addVolume("data", 5, "").Uid
		s.request(&logv1.DeleteVolumeOp{Name: "data"})
		removed = append(removed, &logv1.Removed{Kind: logv1.Kind_KIND_VOLUME, Name: "data", Uid: uid, Revision: s.index})
	}
	const (
		withEvents    = true
		withoutEvents = false
	)
	resumes := func(after uint64, events bool) bool {
		_, ok := s.Since(after, events)
		return ok
	}
	floor := removed[0].Revision
	n, _ := s.Since(floor, false)
	wantList(t, n.Removed, removed[1:]...)
	n, _ = s.Since(0, false)
	wantList(t, n.Removed)
	wantRule(t, "a watch can begin from nothing", resumes(0, withEvents), true)
	wantRule(t, "a watch resumes long before the dropped removal", resumes(1, withoutEvents), false)
	wantRule(t, "a watch resumes just before the dropped removal", resumes(floor-1, withoutEvents), false)

	s.meta.EventFloor = floor + 1
	wantRule(t, "a watch without events resumes before a dropped event", resumes(floor, withoutEvents), true)
	wantRule(t, "a watch with events resumes before a dropped event", resumes(floor, withEvents), false)
	wantRule(t, "a watch with events resumes at the last dropped event", resumes(floor+1, withEvents), true)
}

func TestWatchResumesAfterTheDocumentedNumberOfDeletions(t *testing.T) {
	// docs/spec/api.md
	const (
		seen = 7
		kept = 65_536
	)
	s := New()
	for i := range uint64(kept + 1) {
		s.txAt(seen + i).addTombstone(&logv1.Removed{})
	}
	delta, _ := s.Since(seen, false)
	wantEqual(t, len(delta.Removed), kept)
	_, ok := s.Since(seen-1, false)
	wantEqual(t, ok, false)
}
