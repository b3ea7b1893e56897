package rollout

import (
	"slices"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestUpdateWithoutRestartWaitsForAMove(t *testing.T) {
	for _, test := range []struct {
		name string
		pod  string // the service whose pod "b" joins, if any
	}{
		{name: "a stopped VM"},
		{name: "a stopped pod", pod: "a"},
	} {
		t.Run(test.name, func(t *testing.T) {
			project := func(image string) *Project {
				f := shop(service("a", "i"), service("b", image))
				f.Services[1].Links.Pod = test.pod
				return f
			}
			c := newFake(t, 1)
			c.deploy(project("i:1"))
			for _, vm := range slices.Concat(c.VMs, blixardv1.ContainersOf(c.VMs...)) {
				vm.DesiredState = blixardv1.DesiredState_DESIRED_STATE_STOPPED
				vm.Status.Phase = blixardv1.VMPhase_VM_PHASE_STOPPED
			}

			tasks := c.plan(project("i:2"), Options{}).tasks()
			at := slices.IndexFunc(tasks, func(other task) bool { return other.verb == submit })
			if at < 1 || tasks[at-1].verb != awaitSettled {
				t.Errorf("no wait precedes the update, which is task %d of %v", at, tasks)
			}
		})
	}
}
