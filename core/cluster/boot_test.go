package cluster

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (s *scene) bootAs(host string, boot, machine string) {
	f := defaultFacts()
	if machine != "" {
		f.MachineIds = []string{"dmi:" + machine}
	}
	s.apply(&logv1.HostBootOp{
		NodeId: s.id(host), BootId: boot, Epoch: s.node(host).Host.Epoch, Facts: f,
	})
}

// A host removes the files of other incarnations, so a VM must keep its incarnation across a reboot.
func TestRebootKeepsIncarnation(t *testing.T) {
	s := singleNodeScene(t)
	s.bootAs("n1", "b1", "m")
	s.request(createOp("a", 64, 2))
	before := s.VM("a").Placement
	s.fence("n1", epochFenced)
	s.bootAs("n1", "b2", "m")
	after := s.VM("a").Placement
	if after.Epoch != 2 || !record.SameIncarnation(before.Incarnation, after.Incarnation) {
		t.Fatalf("before %v, after %v", before, after)
	}
}

// A VM without a lease may run on the original machine indefinitely.
func TestClonedHostIsRefusedWhileVMHasNoLease(t *testing.T) {
	for _, test := range []struct {
		machine       string
		voters        []uint64
		short, atLong uint64 // the epoch after the short window, and after the long one
	}{
		{"m", []uint64{2, 3, 4}, 2, 2},
		{"another", []uint64{2, 3, 4}, 1, 1},
		{"", []uint64{2, 3, 4}, 1, 1},
		// The only voter must recover from a reboot. A clone of it would be a separate cluster anyway.
		{"another", []uint64{FirstID}, 1, 2},
		{"", []uint64{FirstID}, 2, 2},
	} {
		s := singleNodeScene(t)
		s.index++
		s.Reconfigure(s.index, s.term, test.voters, nil, nil)
		s.bootAs("n1", "b1", "m")
		s.request(createOp("a", 64, 1))
		s.fence("n1", epochFenced)
		s.bootAs("n1", "b2", test.machine)
		if h := s.Node(FirstID).Host; h.Epoch != test.short {
			t.Errorf("machine %q, voters %v: epoch %d, want %d", test.machine, test.voters, h.Epoch, test.short)
		}
		s.fence("n1", epochFencedLong)
		s.bootAs("n1", "b2", test.machine)
		if h := s.Node(FirstID).Host; h.Epoch != test.atLong {
			t.Errorf("machine %q, voters %v, after the long window: epoch %d, want %d", test.machine, test.voters, h.Epoch, test.atLong)
		}
	}
}

// A VM with a long lease may run on the original machine until that lease expires.
func TestClonedHostWaitsForLongWindow(t *testing.T) {
	for _, machine := range []string{"", "another"} {
		s := singleNodeScene(t)
		s.bootAs("n1", "b1", "m")
		s.request(&logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, MaxClusterVersion: MaxClusterVersion})
		s.request(createOp("a", 64, 2))
		s.fence("n1", epochFenced)
		s.bootAs("n1", "b2", machine)
		if h := s.Node(FirstID).Host; h.Epoch != 1 {
			t.Errorf("machine %q: epoch %d before the long window has passed", machine, h.Epoch)
		}
		s.fence("n1", epochFencedLong)
		s.bootAs("n1", "b2", machine)
		if h := s.Node(FirstID).Host; h.Epoch != 2 {
			t.Errorf("machine %q: epoch %d after the long window", machine, h.Epoch)
		}
	}
}

func (s *scene) eventsOf(kind string) (n int) {
	s.Events(0, func(e *logv1.Event) bool {
		if e.Type == kind {
			n++
		}
		return true
	})
	return n
}

// A refused boot gets one event per kind, however often it asks. The list of such boots is bounded.
func TestRefusedBootAddsOneEvent(t *testing.T) {
	s := singleNodeScene(t)
	s.index++
	s.Reconfigure(s.index, s.term, []uint64{2, 3, 4}, nil, nil)
	s.bootAs("n1", "b1", "m")
	s.request(createOp("a", 64, 1))
	clone := func(boot string) {
		s.apply(&logv1.RecordDuplicateNodeOp{NodeId: FirstID, BootId: boot, Epoch: 1})
	}
	for range 3 {
		clone("b2")
		clone("b1") // holds the epoch itself
	}
	s.fence("n1", epochFenced)
	for range 3 {
		s.bootAs("n1", "b2", "another")
		s.bootAs("n1", "b3", "")
	}
	c := s.eventsOf("HostCloned")
	r := s.eventsOf("HostRefused")
	if c != 1 || r != 2 {
		t.Errorf("%d events of clones, %d of refused boots", c, r)
	}
	for i := range 20 {
		clone(fmt.Sprint("c", i))
	}
	if k := len(s.Node(FirstID).Host.RefusedBoots); k != record.CurrentLimits().RefusedBoots {
		t.Errorf("%d boots are kept", k)
	}
}
