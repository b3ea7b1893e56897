package deploy

import (
	"slices"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

func TestPlanShowsTheDefaultThatAChangeReplaces(t *testing.T) {
	before := &blixardv1.VM{Spec: &blixardv1.VMSpec{}}

	for want, spec := range map[string]*blixardv1.VMSpec{
		"copies 1 → 2":                {Copies: 2},
		"on_host_loss wait → replace": {OnHostLoss: blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE},
	} {
		change := &rollout.Change{Before: before, Spec: spec}
		if got := diffFields(withDefaultsShown(before.Spec, change), spec); !slices.Equal(got, []string{want}) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
