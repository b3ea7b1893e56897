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
		// The script that activates a system contains its path, so the two change together.
		config := &blixardv1.MicrovmConfig{Vcpus: vcpus, Activation: &blixardv1.MicrovmActivation{Program: runner + "-switch"}}
		flake := &blixardv1.Flake{StorePath: runner, Config: config}
		return &blixardv1.VMSpec{Copies: copies, Source: &blixardv1.VMSpec_Flake{Flake: flake}}
	}
	before := &blixardv1.VM{Spec: spec(1, "old", 1)}

	for want, next := range map[string]*blixardv1.VMSpec{
		"copies 1 → 2":                spec(2, "old", 1),
		"copies 1 → 2, configuration": spec(2, "new", 1),
		"configuration":               spec(1, "new", 1),
		"vcpus 1 → 2":                 spec(1, "new", 2),
	} {
		change := &rollout.Change{Before: before, Spec: next, Diff: rollout.NewSpec}
		if got := strings.Join(diffVM(&rollout.Group{Service: &rollout.Service{}}, change), ", "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// With --no-boot-check, no VM counts as down, but a deploy still restarts one whose build has failed.
func TestPlanShowsAFailureWithoutTheBootCheck(t *testing.T) {
	failed := &blixardv1.VM{Spec: &blixardv1.VMSpec{}, Status: &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_FAILED}}
	change := &rollout.Change{Before: failed, Spec: failed.Spec, Action: rollout.Restart}

	got := diffVM(&rollout.Group{Service: &rollout.Service{}}, change)
	if want := []string{"has failed"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// After a rollback of one replica, a deploy changes more in that replica than in the others.
func TestPlanShowsTheChangesOfEachReplica(t *testing.T) {
	spec := func(image string, copies uint32) *blixardv1.VMSpec {
		return &blixardv1.VMSpec{Copies: copies, Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: image}}}
	}
	group := &rollout.Group{Service: &rollout.Service{}}
	for _, image := range []string{"web:2", "web:1", "web:2"} {
		group.VMs = append(group.VMs, &rollout.Change{Before: &blixardv1.VM{Spec: spec(image, 1)}, Spec: spec("web:2", 2), Diff: rollout.NewSpec})
	}

	got, _ := describeChanged(&rollout.Plan{}, group, tally{changed: group.VMs})
	if want := []string{"copies 1 → 2", "web:1 → web:2"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPlanShowsWhatChangesInAVolume(t *testing.T) {
	for want, req := range map[string]*blixardv1.UpdateVolumeRequest{
		"up to 2 GiB":    {Spec: &blixardv1.VolumeSpec{SizeBytes: 2 << 30}},
		"3 copies":       {Spec: &blixardv1.VolumeSpec{Copies: 3}},
		"backup off":     {Spec: &blixardv1.VolumeSpec{Backup: "off"}, UpdateMask: []string{"spec.backup"}},
		"backup default": {Spec: &blixardv1.VolumeSpec{}, UpdateMask: []string{"spec.backup"}},
		"labels":         {Labels: map[string]string{"tier": "gold"}},
	} {
		if got := strings.Join(describeResource(req).Differences, ", "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestPlanShowsNoValueThatMayBeAPassword(t *testing.T) {
	spec := func(password, user string) *blixardv1.VMSpec {
		image := &blixardv1.ContainerImage{
			Args: []string{"redis-server", "--requirepass", password},
			Env:  map[string]string{"PASSWORD": password},
			User: user,
		}
		return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: image}}
	}

	got := diffFields(spec("hunter2", "root"), spec("hunter3", "redis"))
	if want := []string{"args[2]", "env.PASSWORD", "user root → redis"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPlanOmitsCopiesThatAreRefused(t *testing.T) {
	for _, isRefused := range []bool{false, true} {
		change := &rollout.Change{Spec: &blixardv1.VMSpec{Copies: 2}, Outcome: &blixardv1.VMOutcome{BlockedByCopies: isRefused}}
		got, _ := describeNew(&rollout.Group{Service: &rollout.Service{}}, []*rollout.Change{change})
		if strings.Contains(strings.Join(got, ", "), "data on 2 hosts") == isRefused {
			t.Errorf("refused: %v, but the plan has %q", isRefused, got)
		}
	}
}
