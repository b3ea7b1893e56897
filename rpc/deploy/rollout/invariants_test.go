package rollout

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// planUpdateOfTwoReplicas returns a rollout that gives web-1 and web-2 a new image, and the cluster that runs them.
func planUpdateOfTwoReplicas(t *testing.T) (*Rollout, *fake) {
	project := func(image string) *Project {
		web := service("web", image)
		web.Replicas = new(uint32(2))
		return shop(web)
	}

	c := newFake(t, 1)
	c.rollOut(project("w:1"), Options{}, breakage{})
	plan, err := NewPlan(project("w:2"), &c.Cluster, Options{})
	if err != nil {
		t.Fatal(err)
	}
	return New(plan), c
}

func TestRolloutStopsBeforeATaskThatViolatesAnInvariant(t *testing.T) {
	earlierFailure := &Error{What: "VM web-2 is unhealthy"}
	rollback := &blixardv1.RollbackVMRequest{Name: "web-1"}

	for _, test := range []struct {
		name string
		// forge replaces the tasks. Only the last one violates an invariant.
		forge func(r *Rollout, web1, web2 *Change)
		want  string
	}{
		{
			name: "replicas restart one at a time",
			forge: func(r *Rollout, web1, web2 *Change) {
				r.tasks = []task{{verb: submit, Change: web1}, {verb: submit, Change: web2}}
			},
			want: "web-2 would restart before web-1 has passed its checks",
		},
		{
			name:  "the commit follows the checks",
			forge: func(r *Rollout, web1, _ *Change) { r.tasks = []task{{verb: submit, Change: web1}, {verb: commit}} },
			want:  "would be accepted before web-1 has passed its checks",
		},
		{
			name:  "no VM is deleted before the commit",
			forge: func(r *Rollout, web1, _ *Change) { r.tasks = []task{{verb: remove, Change: web1}} },
			want:  "web-1 would be deleted before",
		},
		{
			name: "no volume is deleted before the commit",
			forge: func(r *Rollout, _, _ *Change) {
				r.tasks = []task{{request: &blixardv1.DeleteVolumeRequest{Name: "data"}}}
			},
			want: "the volume data would be deleted before",
		},
		{
			name: "a recovery deletes only added replicas",
			forge: func(r *Rollout, web1, _ *Change) {
				r.Failure = earlierFailure
				r.tasks = []task{{verb: remove, Change: web1}}
			},
			want: "the recovery would delete web-1",
		},
		{
			name: "nothing is rolled back after the commit",
			forge: func(r *Rollout, web1, _ *Change) {
				r.Failure = earlierFailure
				r.committed = true
				r.tasks = []task{{verb: revert, Change: web1, request: rollback}}
			},
			want: "web-1 would be rolled back after",
		},
		{
			name: "a VM with data is not rolled back",
			forge: func(r *Rollout, web1, _ *Change) {
				r.Failure = earlierFailure
				web1.Before.Spec.Volumes = []*blixardv1.VolumeMount{{Volume: "data"}}
				r.tasks = []task{{verb: revert, Change: web1, request: rollback}}
			},
			want: "may have changed its data",
		},
		{
			name: "a recovery reads the other replicas before it stops one",
			forge: func(r *Rollout, web1, _ *Change) {
				r.Failure = earlierFailure
				r.vms[web1].wasFoundUp = true
				r.tasks = []task{{verb: revert, Change: web1, request: rollback}}
			},
			want: "would stop web-1 without having just found web-2 up",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			r, c := planUpdateOfTwoReplicas(t)
			replicas := r.plan.Changes()
			test.forge(r, replicas[0], replicas[1])
			wantRequests := len(r.tasks) - 1

			var requests int
			var res Result
			for step := r.Next(res); step.Request != nil; step = r.Next(res) {
				requests++
				c.answer(step.Request, &res)
			}

			if r.Failure == nil || !r.Failure.IsViolation || !strings.Contains(r.Failure.What, test.want) {
				t.Errorf("the failure is %v, want a violation with %q", r.Failure, test.want)
			}
			if requests != wantRequests {
				t.Errorf("the rollout has sent %d requests, want %d", requests, wantRequests)
			}
		})
	}
}
