package deploy

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// A shortfall is a part of the request that a deploy can't fulfil, and that does not stop the rest. The deploy applies
// its plan, and then fails, because a script would not notice a warning.

// shortfall returns the first one, or nil.
func (src *source) shortfall(plan *rollout.Plan) *failure.Failure {
	return cmp.Or(src.edits.Err(), src.missingVMsError(), incompleteRollbackError(plan))
}

func (src *source) missingVMsError() *failure.Failure {
	if len(src.missing) == 0 {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: output.OneLine("the deploy leaves out " + strings.Join(src.missing, ", ")),
		Why:  "a configuration can't be evaluated, or is for another system; see the warnings above",
		Next: output.OneLine("correct the flake, or add --skip " + advice.Word(strings.Join(src.missing, ","))),
	}
}

func incompleteRollbackError(plan *rollout.Plan) *failure.Failure {
	if !plan.LeavesDeletedVMs() {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "the rollback does not bring back the VMs that the last deploy has deleted",
		Next: "deploy the earlier source",
	}
}

// mayLackVM reports whether a broken configuration may hide a VM that the user wants. A host that has defined a deployed
// VM does not count, because checkBroken has then made the user skip that VM.
func (c *Cmd) mayLackVM(broken *blixardv1.BrokenConfiguration, definers []*blixardv1.BrokenConfiguration) bool {
	isWanted := c.flakeHost() == "" && c.selects(broken.Name)
	return broken.MayHaveVms && isWanted && !slices.Contains(definers, broken)
}

// settleEdits stores which edits have arrived. The deploy may have started the service that shows that.
func (src *source) settleEdits(cli *cmdclient.Client, lock uint64) error {
	cli.RenewTimeout(cmdclient.BuildTimeout)
	if src.edits.Err() != nil {
		deployed, err := deployedServices(cli, src.project.Name)
		if err != nil {
			return err
		}
		src.edits.Verify(cli, deployed)
	}
	return src.edits.Record(client.IfSession(cli.Context(), lock), cli)
}
