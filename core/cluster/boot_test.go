package cluster

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (d *driver) bootAs(node uint64, boot, machine string) {
	f := defaultFacts()
	if machine != "" {
		f.MachineIds = []string{"dmi:" + machine}
	}
	d.applyNext(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{
		NodeId: node, BootId: boot, Epoch: d.Node(node).Host.Epoch, Facts: f,
	}}})
}

func (d *driver) fenceHost(node uint64, long bool) {
	d.applyNext(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{WaitedNs: 1 << 60,
		NodeId: node, Epoch: d.Node(node).Host.Epoch, Term: d.term, Long: long,
	}}})
}

// A host removes the files of other incarnations, so a VM must keep its incarnation across a reboot.
func TestRebootKeepsIncarnation(t *testing.T) {
	d := newDriver()
	d.bootAs(FirstID, "b1", "m")
	d.sendRequest(createOp("a", 64, 2))
	before := d.VM("a").Placement
	d.fenceHost(FirstID, false)
	d.bootAs(FirstID, "b2", "m")
	after := d.VM("a").Placement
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
		d := newDriver()
		d.index++
		d.Reconfigure(d.index, d.term, test.voters, nil, nil)
		d.bootAs(FirstID, "b1", "m")
		d.sendRequest(createOp("a", 64, 1))
		d.fenceHost(FirstID, false)
		d.bootAs(FirstID, "b2", test.machine)
		if h := d.Node(FirstID).Host; h.Epoch != test.short {
			t.Errorf("machine %q, voters %v: epoch %d, want %d", test.machine, test.voters, h.Epoch, test.short)
		}
		d.fenceHost(FirstID, true)
		d.bootAs(FirstID, "b2", test.machine)
		if h := d.Node(FirstID).Host; h.Epoch != test.atLong {
			t.Errorf("machine %q, voters %v, after the long window: epoch %d, want %d", test.machine, test.voters, h.Epoch, test.atLong)
		}
	}
}

// A VM with a long lease may run on the original machine until that lease expires.
func TestClonedHostWaitsForLongWindow(t *testing.T) {
	for _, machine := range []string{"", "another"} {
		d := newDriver()
		d.bootAs(FirstID, "b1", "m")
		d.sendRequest(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, Level: 1}}})
		d.sendRequest(createOp("a", 64, 2))
		d.fenceHost(FirstID, false)
		d.bootAs(FirstID, "b2", machine)
		if h := d.Node(FirstID).Host; h.Epoch != 1 {
			t.Errorf("machine %q: epoch %d before the long window has passed", machine, h.Epoch)
		}
		d.fenceHost(FirstID, true)
		d.bootAs(FirstID, "b2", machine)
		if h := d.Node(FirstID).Host; h.Epoch != 2 {
			t.Errorf("machine %q: epoch %d after the long window", machine, h.Epoch)
		}
	}
}

func (d *driver) eventsOf(kind string) (n int) {
	d.Events(0, func(e *logv1.Event) bool {
		if e.Type == kind {
			n++
		}
		return true
	})
	return n
}

// A refused boot gets one event per kind, however often it asks. The list of such boots is bounded.
func TestRefusedBootAddsOneEvent(t *testing.T) {
	d := newDriver()
	d.index++
	d.Reconfigure(d.index, d.term, []uint64{2, 3, 4}, nil, nil)
	d.bootAs(FirstID, "b1", "m")
	d.sendRequest(createOp("a", 64, 1))
	clone := func(boot string) {
		d.applyNext(&logv1.Command{Op: &logv1.Command_Clone{Clone: &logv1.CloneOp{NodeId: FirstID, BootId: boot, Epoch: 1}}})
	}
	for range 3 {
		clone("b2")
		clone("b1") // holds the epoch itself
	}
	d.fenceHost(FirstID, false)
	for range 3 {
		d.bootAs(FirstID, "b2", "another")
		d.bootAs(FirstID, "b3", "")
	}
	if c, r := d.eventsOf("HostCloned"), d.eventsOf("HostRefused"); c != 1 || r != 2 {
		t.Errorf("%d events of clones, %d of refused boots", c, r)
	}
	for i := range 20 {
		clone(fmt.Sprint("c", i))
	}
	if k := len(d.Node(FirstID).Host.RefusedBoots); k != record.CurrentLimits().RefusedBoots {
		t.Errorf("%d boots are kept", k)
	}
}
