package rollout

import (
	"testing"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// complete lets the program of a VM exit with 0. The fake keeps that status after each restart.
func (c *fake) complete(name string) {
	status := named(c.VMs, name).Status
	status.Phase = blixardv1.VMPhase_VM_PHASE_STOPPED
	status.Finished = true
}

func TestJoinOfMachinesRepeatsNoCompletedJob(t *testing.T) {
	c := newFake(t, 1)
	c.expect(shop(service("seed", "s:1", "data")), Options{}, "+data +seed up:seed")
	c.complete("seed")

	c.Nodes = newFake(t, 3).Nodes
	c.expect(shop(service("seed", "s:1", "data")), Options{}, "")

	c.rollOut(shop(service("seed", "s:2", "data")), Options{}, breakage{})
	if copies := named(c.VMs, "seed").Spec.Copies; copies != 2 {
		t.Errorf("after its next change, the job has %d copies", copies)
	}
}

// No service depends on seed, so only its end shows that it is a job.
func TestRollbackRepeatsNoCompletedJob(t *testing.T) {
	for name, isFailure := range map[string]bool{"after a failed deploy": true, "at the request of the user": false} {
		t.Run(name, func(t *testing.T) {
			c := newFake(t, 1)
			first := service("seed", "s:1")
			c.expect(shop(first, service("web", "w:1")), Options{}, "+data +seed+web up:seed up:web")
			c.complete("seed")

			second := shop(service("seed", "s:2"), service("web", "w:2"))
			if isFailure {
				c.rollOut(second, Options{}, breakage{unhealthy: []string{"web"}})
			} else {
				c.rollOut(second, Options{}, breakage{})
				c.rollOut(shop(), Options{Rollback: true}, breakage{})
			}

			seed := named(c.VMs, "seed")
			if !proto.Equal(seed.Spec.GetImage(), first.Spec.GetImage()) {
				t.Errorf("the job has kept the spec %v", seed.Spec)
			}
			if ran := seed.Status.Generation; ran != 2 {
				t.Errorf("the job has last run with the generation %d", ran)
			}
			if web := named(c.VMs, "web"); web.Status.Generation != 3 {
				t.Errorf("the service was not restarted with its earlier spec: %v", web)
			}
		})
	}
}
