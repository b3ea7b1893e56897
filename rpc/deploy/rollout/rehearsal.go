package rollout

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Rehearse has the cluster try the whole plan on a copy of its state. It sets the outcomes and the moves of the VMs, and
// adds the notes about the loss of a host. planVMs must return one outcome for each change.
//
// The error is that of planVMs, or an [*Error] for a refused network, volume or secret.
func (p *Plan) Rehearse(planVMs func(*blixardv1.PlanVMsRequest) (*blixardv1.PlanVMsResponse, error)) error {
	req := &blixardv1.PlanVMsRequest{}
	req.Group, req.Fixed = p.groupToSpread()

	var tried []task
	for _, t := range p.tasks() {
		if change := p.changeOf(t); change != nil {
			req.Changes = append(req.Changes, proto.CloneOf(change))
			tried = append(tried, t)
		}
	}

	resp, err := planVMs(req)
	if err != nil {
		return err
	}

	for i, t := range tried {
		outcome := resp.Outcomes[i]
		switch refusal := outcome.Refusal; {
		case t.verb == send && refusal != nil:
			what := fmt.Sprintf("cannot create the %s; nothing was changed", describeCreation(req.Changes[i]))
			return &Error{What: what, Why: refusal.Message, Next: refusal.Advice}
		case t.verb == submit, t.verb == accept && refusal != nil:
			t.Outcome = outcome
			if refusal != nil {
				refusal.Advice = t.nameScratchOption(refusal.Advice)
			}
		}
	}

	all := p.Changes()
	for _, c := range all {
		p.planGathering(c)
	}
	if p.OnlyMovesVolumes() { // the forecasts lack that pod
		return nil
	}

	for _, planned := range resp.Moves {
		if c := find(all, func(c *Change) bool { return c.Name == planned.Name && !c.Deletes() }); c != nil {
			c.Move = planned
			p.moved = append(p.moved, c)
		}
	}
	if len(p.moved) > 0 {
		p.Notes = append(p.Notes, "A move resets the connections that a VM has opened to the outside; --skip leaves a service where it is.")
	}

	p.judgeDefaultCopies(resp.HostLosses)
	p.setTies(resp.Ties)
	p.noteSurvival(resp.HostLosses)
	p.noteTies()
	return nil
}

// groupToSpread returns PlanVMsRequest.group and fixed.
func (p *Plan) groupToSpread() (group, fixed []string) {
	if !p.hasSource() {
		return nil, nil
	}

	for _, c := range p.Changes() {
		if c.Deletes() || c.group.Job {
			continue
		}
		group = append(group, c.Name)

		// A NixOS VM may get a generation without a restart, and can't move live before its next start.
		keepsEarlierSpec := c.Updates() && !c.Restarts()
		isSkipped := slices.ContainsFunc(c.group.Services(), func(g *Group) bool { return g.Spec == nil })
		if isSkipped || !isUp(c.Before) || keepsEarlierSpec {
			fixed = append(fixed, c.Name)
		}
	}
	return group, fixed
}

// changeOf returns the request of a task in the form for PlanVMs, or nil if there is nothing that PlanVMs can try.
func (p *Plan) changeOf(t task) *blixardv1.VMChange {
	request := t.request
	switch {
	case t.verb == submit:
		request = p.Request(t.Change)
	case t.verb == accept && t.adjustsLast():
		request = p.acceptance(t.Change, t.Before.Uid)
	case t.verb == remove && p.hasSource():
		request = p.removal(t.Change, nil)
	}

	switch req := request.(type) {
	case *blixardv1.CreateVMRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_Create{Create: req}}
	case *blixardv1.UpdateVMRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_Update{Update: req}}
	case *blixardv1.DeleteVMRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_Delete{Delete: req}}
	case *blixardv1.CreateVolumeRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_CreateVolume{CreateVolume: req}}
	case *blixardv1.CreateNetworkRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_CreateNetwork{CreateNetwork: req}}
	case *blixardv1.CreateSecretRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_CreateSecret{CreateSecret: req}}
	}
	return nil
}

// describeCreation returns the kind and the name of the volume, network or secret that a change creates.
func describeCreation(change *blixardv1.VMChange) string {
	switch req := change.Request.(type) {
	case *blixardv1.VMChange_CreateVolume:
		return "volume " + req.CreateVolume.Name
	case *blixardv1.VMChange_CreateNetwork:
		return "network " + req.CreateNetwork.Name
	}
	return "secret " + change.GetCreateSecret().GetName()
}
