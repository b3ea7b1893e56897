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

func firstTask(tasks []task, v verb) int {
	return slices.IndexFunc(tasks, func(t task) bool { return t.verb == v })
}

// statelessWeb returns a project without a name, whose only VM starts elsewhere after the loss of its host.
func statelessWeb(system string) *Project {
	web := flakeWithConfig("web", &blixardv1.MicrovmConfig{Stateless: true})
	web.Spec.GetFlake().StorePath += system
	web.Spec.OnHostLoss = replace
	return &Project{Services: []*Service{web}}
}

func TestRebootWaitsForTheStandbys(t *testing.T) {
	c := newFake(t, 3)
	c.rollOut(statelessWeb("1"), Options{}, breakage{})
	c.VMs[0].Status.Build = &blixardv1.VMBuild{Nodes: []string{"n1", "n2"}, PrebuildNodes: []string{"n2", "n3"}}

	tasks := c.plan(statelessWeb("2"), Options{Reboot: true}).tasks()
	if waits := firstTask(tasks, awaitPrebuilt); waits < 0 || waits > firstTask(tasks, restart) {
		t.Errorf("the wait is task %d, and the restart task %d", waits, firstTask(tasks, restart))
	}
	c.rollOut(statelessWeb("2"), Options{Reboot: true}, breakage{})
	c.wantEvent("without waiting for n3")

	if firstTask(c.plan(statelessWeb("2"), Options{Rollback: true}).tasks(), awaitPrebuilt) >= 0 {
		t.Error("the way back waits for the standbys")
	}
}
