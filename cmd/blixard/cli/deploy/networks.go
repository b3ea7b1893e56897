package deploy

import (
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/nixflake/eval"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// declaredNetworks returns the networks of a flake's project, which are planned like those of spec files.
func declaredNetworks(summary *blixardv1.FlakeSummary) []rollout.Resource[*blixardv1.CreateNetworkRequest] {
	declared := &specfile.Project{}
	for _, doc := range summary.Networks {
		declared.Networks = append(declared.Networks, specfile.NetworkOf(doc, specfile.Position{}))
	}
	return deploy.ProjectOf(declared).Networks
}

// keepInterfaceChanges lets a request evaluate the existing VMs, which are by service, with the changes that they have.
func keepInterfaceChanges(req *blixardv1.EvaluateFlakeRequest, existing map[string]*blixardv1.VM) {
	for name, vm := range existing {
		draft.SetInterfaceChanges(req, name, vm.Spec.GetFlake().InterfaceChanges)
	}
}

// changeInterfaces gives the request of a result the changes that its VMs need, and reports whether it had others.
func (c *Cmd) changeInterfaces(
	cli *cmdclient.Client, src *source, flake *draft.Flake, result *eval.Result, req *blixardv1.EvaluateFlakeRequest,
) (differs bool, _ error) {
	moves, err := draft.ParseMovedTaps(c.MoveTap)
	if err != nil {
		return false, err
	}

	planner := draft.InterfacePlanner{Client: cli, Flake: flake, Moves: moves, Declared: map[string]*blixardv1.NetworkSpec{}}
	for _, network := range src.project.Networks {
		if !network.External {
			planner.Declared[network.Create.Name] = network.Create.Spec
		}
	}
	if err := planner.CheckTapsExist(result.VMs...); err != nil {
		return false, err
	}

	for _, vm := range result.VMs {
		changes, err := planner.Plan(vm, vm.Spec)
		if err != nil {
			return false, err
		}
		differs = draft.SetInterfaceChanges(req, vm.Name, changes) || differs
	}
	return differs, nil
}
