package report

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

func TestHistoryHasOnlyTheRecordsAndFaultsOfItsFailure(t *testing.T) {
	var out strings.Builder
	result := sim.RunStory(sim.Config{}, func(s *sim.Story) {
		h := newHistory(s.Simulation)
		s.MustDo(client.Create, "vm10", sim.WaitVM())
		s.AwaitRunning("vm10")
		s.Wait(5 * time.Second) // so that no entry changes both VMs
		s.MustDo(client.Create, "vm1", sim.WaitVM())
		uid, host := s.AwaitRunning("vm1")
		s.Inject(fault.Pause{Node: host.Number(), For: time.Second})
		s.Inject(fault.WallJump{Node: s.Another(host).Number(), By: time.Second})
		for range maxShownFaults { // these must not displace the Pause
			s.Wait(time.Millisecond)
			world.Emit(s.World, world.FailpointFired{Failpoint: world.Failpoint{Name: "RemoveFails", At: host.Place()}})
		}
		s.MustDo(client.Delete, "vm1", nil)

		s.Wait(time.Minute) // far more events than a failure keeps
		h.write("VM "+uid+"@1.7#2 is wrong on "+host.Name, &out)
	})
	if result.Failure != nil {
		t.Fatal(result.Failure.Text)
	}

	expectParts(t, out.String(), map[string]bool{
		"vm1: deleted": true, "delete_vm": true, "FAULT (Pause": true, "(RemoveFails n": true, ") x ": true,
		"vm10": false, "WallJump": false,
	})
}

func TestHistoryShowsWhyVolumeWasDeleted(t *testing.T) {
	s := sim.New(sim.Config{})
	s.Close()
	s.World = world.New(s.Config) // without checkers, which would reject these entries
	defer s.World.Close()
	h := newHistory(s)

	volume := &logv1.ClusterVolume{Name: "data", Uid: "1-2"}
	commit(s.World, 1, &logv1.Command{}, cluster.Change{Key: "tombstone", Record: &logv1.Removed{Name: "data", Uid: "1-1"}})
	create := &logv1.Command{Principal: "ann", Op: &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{Name: "data"}}}
	commit(s.World, 2, create, cluster.Change{Key: "data", Record: volume})
	commit(s.World, 3, &logv1.Command{}, cluster.Change{Key: "db", Record: &logv1.VM{Name: "db", Volumes: []*logv1.VolumeHold{{Volume: "data"}}}})
	commit(s.World, 4, &logv1.Command{}, cluster.Change{Key: "web", Record: &logv1.VM{Name: "web", Uid: "1-4"}})
	for i := range uint64(maxEntries) {
		rekeyed := &logv1.ClusterVolume{Name: "data", Uid: "1-2", Replication: &logv1.Replication{SessionKey: []byte{0xff, byte(i)}}}
		commit(s.World, 5+i, &logv1.Command{}, cluster.Change{Key: "data", Record: rekeyed})
	}

	deleting := &logv1.ClusterVolume{Name: "data", Uid: "1-2", Status: &logv1.VolumeStatus{Message: text.HostIsDeletingIt.With("n2")}}
	deleting.State = &logv1.ClusterVolume_Deleting{Deleting: &logv1.Deletion{}}
	report := &logv1.HostReportOp{Observations: []*logv1.Observation{{Uid: "1-4", Removed: true}}}
	commit(s.World, 99, &logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}},
		cluster.Change{Key: "data", Record: deleting}, cluster.Change{Key: "web"})

	var out strings.Builder
	h.write("n2 deletes the volume data", &out)
	expectParts(t, out.String(), map[string]bool{
		"changes of volume data, VM db,": true, // without the tombstone, and with the VM that uses the volume
		"entry 99: host_report":          true,
		`uid:"1-4"(web)`:                 true,
		"also VM web: deleted":           true,
		"entry 4":                        false,
		"ann requests create_volume":     true,
		"n2 is deleting":                 true,
		`\x`:                             false,
	})
}

func TestHistoryOfUIDLeavesOutEarlierVM(t *testing.T) {
	s := sim.New(sim.Config{})
	s.Close()
	s.World = world.New(s.Config) // without checkers, which would reject these entries
	defer s.World.Close()
	h := newHistory(s)

	commit(s.World, 1, &logv1.Command{}, cluster.Change{Key: "web", Record: &logv1.VM{Name: "web", Uid: "1-1"}})
	commit(s.World, 2, &logv1.Command{}, cluster.Change{Key: "web"})
	commit(s.World, 3, &logv1.Command{}, cluster.Change{Key: "web", Record: &logv1.VM{Name: "web", Uid: "1-3"}})
	commit(s.World, 4, &logv1.Command{}, cluster.Change{Key: "n2", Record: &logv1.Node{Name: "n2", Id: 4}})

	for failure, parts := range map[string]map[string]bool{
		"web is wrong on n2":          {"entry 1": true, "entry 3": true, "entry 4": false},
		"1-3 is wrong on n2":          {"entry 1": false, "entry 2": false, "entry 3": true},
		"web is wrong on the node n2": {"entry 3": true, "entry 4": true},
	} {
		var out strings.Builder
		h.write(failure, &out)
		expectParts(t, out.String(), parts)
	}
}

// commit emits the events of a log entry.
func commit(w *world.World, index uint64, cmd *logv1.Command, changes ...cluster.Change) {
	for i := range changes {
		changes[i].Index = index
	}
	world.Emit(w, world.Decided{Decision: &logv1.Decision{Index: index, Command: cmd}})
	world.Emit(w, world.Decided{Decision: &logv1.Decision{Index: index, Term: 9, Command: &logv1.Command{}}}) // never committed
	world.Emit(w, world.EntryApplied{Changes: changes})
}

func expectParts(t *testing.T, history string, parts map[string]bool) {
	t.Helper()
	for part, want := range parts {
		if got := strings.Contains(history, part); got != want {
			t.Errorf("the history contains %q: %t, want %t\n%s", part, got, want, history)
		}
	}
}
