package check

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestWrongClockIsWarning(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	for _, c := range []struct {
		name      string
		sampleAge time.Duration
		want      result
	}{
		{"a new sample", 0, passed},
		{"just before the next sample", 10 * time.Second, passed},
		{"the node is behind", 16 * time.Second, warned},
		{"the node is ahead", -6 * time.Second, warned},
	} {
		history := &blixardv1.StatsHistory{
			Interval: durationpb.New(10 * time.Second),
			Samples:  []*blixardv1.StatsSample{{Time: timestamppb.New(now.Add(-c.sampleAge))}},
		}
		if got := judgeMachine(history, now); got.result != c.want {
			t.Errorf("%s: got %s (%s), want %s", c.name, got.result, got.details, c.want)
		}
	}
}

func TestFirecrackerNeedsKVMAndRoot(t *testing.T) {
	const firecracker = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	for _, c := range []struct {
		hasKVM bool
		mode   blixardv1.NetworkMode
		whyNot string
	}{
		{true, blixardv1.NetworkMode_NETWORK_MODE_ROOT, ""},
		{false, blixardv1.NetworkMode_NETWORK_MODE_ROOT, "it needs KVM"},
		{true, blixardv1.NetworkMode_NETWORK_MODE_ROOTLESS, "its network needs a daemon with root"},
	} {
		host := &blixardv1.Node{Status: &blixardv1.NodeStatus{
			Phase:       blixardv1.NodePhase_NODE_PHASE_READY,
			NetworkMode: c.mode,
			Hypervisors: []*blixardv1.NodeHypervisor{{Hypervisor: firecracker, Kvm: c.hasKVM}},
		}}
		if _, whyNot := findOffer(host, firecracker); whyNot != c.whyNot {
			t.Errorf("KVM %t, %s: got %q, want %q", c.hasKVM, c.mode, whyNot, c.whyNot)
		}
	}
}

func TestReportHasOnlyKnownControllers(t *testing.T) {
	found := judgeHost(&blixardv1.NodeStatus{CgroupControllers: []string{"cpu", "password", "pids", "cpu"}})
	if want := "cgroups limit cpu pids;"; !strings.Contains(found.details, want) {
		t.Errorf("got %q, want %q in it", found.details, want)
	}
}
