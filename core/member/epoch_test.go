package member

import (
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestNeedsFence(t *testing.T) {
	const (
		none  = logv1.LeaseClass_LEASE_CLASS_NONE
		long  = logv1.LeaseClass_LEASE_CLASS_LONG
		short = logv1.LeaseClass_LEASE_CLASS_SHORT
	)
	begun := &logv1.Shutdown{Index: 7}
	complete := &logv1.Shutdown{Index: 7, Complete: true}
	same := []string{"dmi:1"}
	other := []string{"dmi:2"}
	for _, c := range []struct {
		name      string
		shutdown  *logv1.Shutdown
		onlyVoter bool
		lease     logv1.LeaseClass
		boot      string
		machine   []string
		want      bool
	}{
		{"power cut", nil, false, long, "new", same, true},
		{"power cut during a shutdown", begun, false, long, "new", same, true},
		{"shutdown", complete, false, short, "new", same, false},
		{"shutdown, machine without the identity", complete, false, long, "new", nil, true},
		{"shutdown, another machine, short leases", complete, false, short, "new", other, true},
		{"shutdown, another machine", complete, false, long, "new", other, true},
		{"shutdown, known clone", complete, false, short, "clone", nil, true},
		{"shutdown, same boot", complete, false, short, "old", same, true},
		{"only voter", nil, true, none, "new", nil, false},
		{"only voter, another machine", nil, true, none, "new", other, true},
		{"only voter with a short lease", nil, true, short, "new", same, true},
		{"only voter with a long lease, unknown machine", nil, true, long, "new", nil, true},
	} {
		host := &logv1.HostState{
			BootId: "old", EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Shutdown: c.shutdown,
			Facts: &logv1.HostFacts{MachineIds: same}, RefusedBoots: []string{string(vocab.EventHostCloned) + " clone"},
		}
		p := PreviousBoot{Node: &logv1.Node{Host: host}, VMs: map[logv1.LeaseClass]string{c.lease: "db"}, OnlyVoter: c.onlyVoter}
		if got := p.NeedsFence(c.boot, c.machine); got != c.want {
			t.Errorf("%s: NeedsFence is %t", c.name, got)
		}
	}
}

func TestShutdownReplacesTheProofOfAMachineWithoutIdentity(t *testing.T) {
	host := &logv1.HostState{BootId: "old", EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Shutdown: &logv1.Shutdown{Complete: true}}
	p := PreviousBoot{Node: &logv1.Node{Host: host}, VMs: map[logv1.LeaseClass]string{logv1.LeaseClass_LEASE_CLASS_LONG: "db"}}
	if p.NeedsFence("new", nil) || !p.NeedsFence("new", []string{"mac:other"}) {
		t.Error("only a boot without an identity may skip the fence")
	}
}

// Seed 1327474: the clone of a host got the leases after a fence, and started a VM with old data.
func TestCloneBesideItsOriginalNeedsConfirmation(t *testing.T) {
	h := &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_FENCED_LONG, Facts: &logv1.HostFacts{MachineIds: []string{"dmi:original"}},
		RefusedBoots: []string{string(vocab.EventHostCloned) + " clone"}}
	p := PreviousBoot{Node: &logv1.Node{Host: h}}
	other := []string{"dmi:other"}
	if p.Refusal("clone", other) == "" || p.Refusal("moved disk", other) != "" {
		t.Error("only the boot that has run beside the original must be refused")
	}
	h.EpochState = logv1.EpochState_EPOCH_STATE_OFF
	if p.Refusal("clone", other) != "" {
		t.Error("the confirmation has no effect")
	}
}

func TestReportCompletesOnlyTheShutdownThatItNames(t *testing.T) {
	begun := &logv1.Shutdown{Index: 7}
	complete := &logv1.Shutdown{Index: 7, Complete: true}
	for _, c := range []struct {
		name                     string
		recorded, reported, want *logv1.Shutdown
	}{
		{"an ordinary report begins no shutdown", nil, nil, nil},
		{"the first report only begins a shutdown", nil, complete, &logv1.Shutdown{Index: 9}},
		{"the completion of another shutdown is ignored", begun, &logv1.Shutdown{Index: 5, Complete: true}, begun},
		{"a repeated report changes nothing", begun, begun, begun},
		{"the report with the recorded index completes the shutdown", begun, complete, complete},
		{"a late report does not undo the completion", complete, begun, complete},
		{"an ordinary report clears the shutdown", complete, nil, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := NextShutdown(c.recorded, c.reported, 9); !proto.Equal(got, c.want) {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}

// Seed 1240418: a late heartbeat of an earlier boot was refused last, and the refusal of the present boot was never shown again.
func TestForgetRefusalForgetsEachRefusedBoot(t *testing.T) {
	marks := []string{string(vocab.EventHostRefused) + " present", string(vocab.EventHostCloned) + " clone", string(vocab.EventHostRefused) + " late"}
	node := &logv1.Node{Host: &logv1.HostState{RefusedBoot: "late", RefusedBoots: marks}}
	ForgetRefusal(node.Host)

	for _, c := range []struct {
		name     string
		event    vocab.EventType
		boot     string
		wantKept bool
	}{
		{"the last refusal is forgotten", vocab.EventHostRefused, "late", false},
		{"an earlier refusal is forgotten", vocab.EventHostRefused, "present", false},
		{"the mark of a clone is kept", vocab.EventHostCloned, "clone", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			if HasEvent(node, c.event, c.boot) != c.wantKept {
				t.Errorf("the marks are %q", node.Host.RefusedBoots)
			}
		})
	}
}
