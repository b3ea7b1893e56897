package deploy

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

func TestDigestIgnoresOnlyHostsAndFreePorts(t *testing.T) {
	withPort := func(port uint32) *blixardv1.VMSpec {
		ports := []*blixardv1.PortForward{{HostPort: port, GuestPort: 80}}
		return &blixardv1.VMSpec{Interfaces: []*blixardv1.Interface{{Ports: ports}}}
	}

	// The plan changes the port of one replica, and adds a second one.
	digest := func(edit func(updated, added *rollout.Change)) string {
		updated := &rollout.Change{Diff: rollout.NewSpec, Before: &blixardv1.VM{Spec: withPort(80)}, Spec: withPort(40001)}
		added := &rollout.Change{Action: rollout.Create, Spec: withPort(40001), Outcome: &blixardv1.VMOutcome{Node: "n1"}}
		edit(updated, added)
		return digestOfService(&rollout.Plan{}, &rollout.Group{Service: &rollout.Service{}, VMs: []*rollout.Change{updated, added}})
	}
	accepted := digest(func(_, _ *rollout.Change) {})

	for _, test := range []struct {
		name   string
		edit   func(updated, added *rollout.Change)
		isSame bool
	}{
		{"another host", func(_, added *rollout.Change) { added.Outcome.Node = "n2" }, true},
		{"another free port", func(updated, _ *rollout.Change) { updated.Spec = withPort(40002) }, true},
		{"another old port", func(updated, _ *rollout.Change) { updated.Before.Spec = withPort(81) }, false},
		{"a restart", func(updated, _ *rollout.Change) { updated.Action = rollout.Restart }, false},
		{"new labels", func(updated, _ *rollout.Change) { updated.Retag = true }, false},
		{"no host", func(_, added *rollout.Change) { added.Outcome = &blixardv1.VMOutcome{NoHostReason: "full"} }, false},
	} {
		if got := digest(test.edit) == accepted; got != test.isSame {
			t.Errorf("%s: the digest is the same: got %v, want %v", test.name, got, test.isSame)
		}
	}
}
