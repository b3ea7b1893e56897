package rollout

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestRepeatedDeployRetriesRefusedStartOfFlake(t *testing.T) {
	for reason, wantRestart := range map[vocab.VMReason]bool{
		vocab.StartFailed: true,
		vocab.PortTaken:   true,
		vocab.DiskMissing: true,
		vocab.Panicked:    false, // the guest has run, and would boot the same system again
	} {
		t.Run(string(reason), func(t *testing.T) {
			spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{StorePath: "a"}}}
			project := &Project{Services: []*Service{{Name: "mail", Spec: spec}}}
			cluster := newFake(t, 1)
			cluster.expect(project, Options{}, "+mail up:mail")

			// The deploy has ended without accepting the VM.
			vm := named(cluster.VMs, "mail")
			cluster.Generations = map[string][]*blixardv1.VMGeneration{"mail": {{Generation: 1, Spec: vm.Spec}}}
			record := RecordOf(vm.Annotations)
			record.Pending = vm.Generation
			vm.Annotations = record.annotate(nil)
			vm.Status.Phase = blixardv1.VMPhase_VM_PHASE_FAILED
			vm.Status.Reason = string(reason)

			plan, err := NewPlan(project, &cluster.Cluster, Options{})
			if err != nil {
				t.Fatal(err)
			}
			if got := plan.Changes()[0].Restarts(); got != wantRestart {
				t.Errorf("the deploy restarts the VM: %t, want %t", got, wantRestart)
			}
		})
	}
}

func TestFailedDeployAdvisesTheLogOnlyIfAGuestHasRun(t *testing.T) {
	for reason, want := range map[vocab.VMReason]bool{
		vocab.Exited:      true,
		vocab.PortTaken:   false,
		vocab.BuildFailed: false,
		vocab.NoHostCan:   false,
	} {
		cluster := newFake(t, 1)
		plan, err := NewPlan(shop(service("worker", "worker:1")), &cluster.Cluster, Options{})
		if err != nil {
			t.Fatal(err)
		}

		advice := cluster.runWithFailingVM(plan, "worker", reason).Next
		if advice == "" || strings.Contains(advice, "blixard logs") != want {
			t.Errorf("%s: the advice is %q", reason, advice)
		}
	}
}
