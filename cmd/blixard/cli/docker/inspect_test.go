package docker

import (
	"regexp"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestInspectShowsProgramAndItsEnd(t *testing.T) {
	changed := time.Unix(1e9, 0)
	vm := &blixardv1.VM{
		Annotations: map[string]string{},
		Spec:        &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{}}},
		EffectiveSpec: &blixardv1.VMSpec{MemoryBytes: 640 << 20, MaxRestarts: 2,
			Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Program: &blixardv1.Program{FilePaths: []string{"/srv"}}}}},
		Status: &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_RUNNING, ChangeTime: timestamppb.New(changed), StartCount: 2, FailureCount: 1},
	}
	MountSources.Set(vm.Annotations, "/srv", "/home/me/site")
	c := newContainer(vm, nil)
	if c.HostConfig.Memory != 512<<20 || c.State.Health != nil || c.Mounts[0].Source != "/home/me/site" || len(c.Config.Labels) > 0 {
		t.Errorf("got %+v", c)
	}
	if !c.State.StartedAt.Equal(changed) || !c.State.FinishedAt.IsZero() || c.RestartCount != 1 || Status(vm) != "Up" {
		t.Errorf("running: got %s, %+v", Status(vm), c)
	}
	if kept, _ := VMFilters.Filter([]*blixardv1.VM{vm}, []string{"health=none"}); len(kept) != 1 {
		t.Error("health=none does not match")
	}
	vm.Status.Phase = blixardv1.VMPhase_VM_PHASE_FAILED
	vm.Status.Finished = true
	vm.Status.ExitCode = new(int32(3))
	vm.Status.FailureCount = 0
	vm.Status.StartCount = 3
	vm.Status.LastFailure = &blixardv1.VMFailure{Start: 3}
	c = newContainer(vm, nil)
	if !c.State.FinishedAt.Equal(changed) || c.RestartCount != 2 || !regexp.MustCompile(`^Exited \(3\) \d+d ago$`).MatchString(Status(vm)) {
		t.Errorf("finished: got %s, %+v", Status(vm), c)
	}
	vm.DesiredState = blixardv1.DesiredState_DESIRED_STATE_STOPPED
	vm.Status.Phase = blixardv1.VMPhase_VM_PHASE_STOPPED
	vm.Status.Finished = false
	if c = newContainer(vm, nil); c.RestartCount != 2 || Status(vm) != "Exited (3)" {
		t.Errorf("stopped: got %s, %+v", Status(vm), c)
	}
}

func TestInspectShowsLackOfMemoryInGuestAndOnHost(t *testing.T) {
	for reason, want := range map[vocab.VMReason]bool{vocab.OutOfMemory: true, vocab.Starved: true, vocab.Crashed: false} {
		vm := &blixardv1.VM{
			Spec:          &blixardv1.VMSpec{},
			EffectiveSpec: &blixardv1.VMSpec{},
			Status:        &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_FAILED, Reason: string(reason)},
		}
		if got := newContainer(vm, nil).State.OOMKilled; got != want {
			t.Errorf("%s: OOMKilled is %v, want %v", reason, got, want)
		}
	}
}

func TestStatusIsNotUpDuringBoot(t *testing.T) {
	for reason, want := range map[string]string{"Booting": "Starting", "": "Up"} {
		status := &blixardv1.VMStatus{Phase: blixardv1.VMPhase_VM_PHASE_RUNNING, Starting: true, Reason: reason}
		if got := Status(&blixardv1.VM{Status: status}); got != want {
			t.Errorf("reason %q: got %s, want %s", reason, got, want)
		}
	}
}
