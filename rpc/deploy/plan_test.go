package deploy

import (
	"errors"
	"testing"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

func TestDeployAwaitsOnlyOperationsThatEndByThemselves(t *testing.T) {
	refused := func(key, message string) *blixardv1.VMOutcome {
		return &blixardv1.VMOutcome{Refusal: &blixardv1.Error{MessageKey: key, Message: message}}
	}
	moving := refused(text.VMMoving.Name, "db is moving")
	const deleting = "db is being deleted"
	type outcomes = []*blixardv1.VMOutcome

	for _, test := range []struct {
		name     string
		outcomes outcomes // one for each service
		err      error
		want     string
	}{
		{name: "no obstacle", outcomes: outcomes{{Node: "n1"}}},
		{name: "a move", outcomes: outcomes{{Node: "n1"}, moving}, want: "db is moving"},
		{name: "a revert", outcomes: outcomes{refused(text.VMRestoring.Name, "db is reverting")}, want: "db is reverting"},
		{name: "the deletion of a VM", err: &rollout.Error{Obstacle: rollout.VMIsDeleting, What: deleting}, want: deleting},
		{name: "a deletion that only the cluster finds", outcomes: outcomes{refused(text.VMStillDeleting.Name, deleting)}, want: deleting},
		{name: "the deletion of a volume", err: &rollout.Error{Obstacle: rollout.VolumeIsDeleting, What: deleting}, want: deleting},

		{name: "a move, and a permanent refusal", outcomes: outcomes{moving, refused(text.VMExists.Name, "web exists")}},
		{name: "a move, and a VM without a host", outcomes: outcomes{moving, {NoHostReason: "no host has enough memory"}}},
		{name: "a stopped dependency", err: &rollout.Error{Obstacle: rollout.DependencyIsDown, What: "db is stopped"}},
		{name: "a failed call", err: errors.New("no server responds")},
	} {
		t.Run(test.name, func(t *testing.T) {
			var plan *rollout.Plan
			if test.err == nil {
				plan = &rollout.Plan{}
				for _, outcome := range test.outcomes {
					plan.Groups = append(plan.Groups, &rollout.Group{VMs: []*rollout.Change{{Outcome: outcome}}})
				}
			}

			if got := AwaitedOperation(plan, test.err); got != test.want {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}
