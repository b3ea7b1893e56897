package deploy

import (
	"slices"
	"strings"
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

func TestPlanShowsANewSystemBesideOtherChanges(t *testing.T) {
	spec := func(copies uint32, runner string, vcpus uint32) *blixardv1.VMSpec {
		flake := &blixardv1.Flake{StorePath: runner, Config: &blixardv1.MicrovmConfig{Vcpus: vcpus}}
		return &blixardv1.VMSpec{Copies: copies, Source: &blixardv1.VMSpec_Flake{Flake: flake}}
	}
	before := &blixardv1.VM{Spec: spec(1, "old", 1)}

	for want, next := range map[string]*blixardv1.VMSpec{
		"copies 1 → 2":                spec(2, "old", 1),
		"copies 1 → 2, configuration": spec(2, "new", 1),
		"configuration":               spec(1, "new", 1),
		"vcpus 1 → 2":                 spec(1, "new", 2),
	} {
		change := &rollout.Change{Before: before, Spec: next, Update: true}
		if got := strings.Join(diffVM(&rollout.Group{Service: &rollout.Service{}}, change), ", "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
