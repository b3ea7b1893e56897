package cluster

import (
	"fmt"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (d *driver) bootAs(node uint64, boot, machine string) {
	f := facts()
	if machine != "" {
		f.MachineIds = []string{"dmi:" + machine}
	}
	d.apply(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{
		NodeId: node, BootId: boot, Epoch: d.Node(node).Host.Epoch, Facts: f,
	}}})
}

func (d *driver) fenceHost(node uint64, long bool) {
	d.apply(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{WaitedNs: 1 << 60,
		NodeId: node, Epoch: d.Node(node).Host.Epoch, Term: d.term, Long: long,
	}}})
}

// A host removes the files of another incarnation: those of a VM that waits for
// its host must come through the host's reboot.
func TestARebootKeepsTheIncarnation(t *testing.T) {
	d := newDriver()
	d.bootAs(FirstID, "b1", "m")
	d.request(createOp("a", 64, 2))
	before := d.VM("a").Placement
	d.fenceHost(FirstID, false)
	d.bootAs(FirstID, "b2", "m")
	after := d.VM("a").Placement
	if after.Epoch != 2 || !sameIncarnation(before.Incarnation, after.Incarnation) {
		t.Fatalf("before %v, after %v", before, after)
	}
}

// What no lease binds may live on the original of a clone for ever.
func TestACloneGetsNoEpochWhileSomethingIsUnbound(t *testing.T) {
	for _, test := range []struct {
		machine       string
		voters        []uint64
		short, atLong uint64 // the epoch after the short window, and after the long one
	}{
		{"m", []uint64{2, 3, 4}, 2, 2},
		{"another", []uint64{2, 3, 4}, 1, 1},
		{"", []uint64{2, 3, 4}, 1, 1},
		// The whole cluster is on its disk: a clone of it asks nobody. It must come
		// back from a reboot.
		{"another", []uint64{FirstID}, 1, 2},
		{"", []uint64{FirstID}, 2, 2},
	} {
		d := newDriver()
		d.index++
		d.Reconfigure(d.index, d.term, test.voters, nil)
		d.bootAs(FirstID, "b1", "m")
		d.request(createOp("a", 64, 1))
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

// What has the long lease may live on the original until that has ended.
func TestACloneWaitsForTheLongWindow(t *testing.T) {
	for _, machine := range []string{"", "another"} {
		d := newDriver()
		d.bootAs(FirstID, "b1", "m")
		d.request(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, Level: 1}}})
		d.request(createOp("a", 64, 2))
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

// A boot that asks in vain gets one event of a kind, however often it asks, and
// what is kept of such boots is bounded.
func TestARefusedBootIsToldOfOnce(t *testing.T) {
	d := newDriver()
	d.index++
	d.Reconfigure(d.index, d.term, []uint64{2, 3, 4}, nil)
	d.bootAs(FirstID, "b1", "m")
	d.request(createOp("a", 64, 1))
	clone := func(boot string) {
		d.apply(&logv1.Command{Op: &logv1.Command_Clone{Clone: &logv1.CloneOp{NodeId: FirstID, BootId: boot, Epoch: 1}}})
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
	if k := len(d.Node(FirstID).Host.RefusedBoots); k != mostRefused {
		t.Errorf("%d boots are kept", k)
	}
}
