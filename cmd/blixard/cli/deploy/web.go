package deploy

import (
	"context"
	"io"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// WebDeployer runs 'blixard deploy' for the web console.
type WebDeployer struct{ Client *cmdclient.Client }

// Plan returns the plan of --dry-run, which shows a busy VM at once.
func (d WebDeployer) Plan(ctx context.Context, requested *webv1.Source) (*webv1.PlanDeployResponse, error) {
	cli, end := d.Client.ForWeb(ctx, io.Discard)
	defer end()

	if requested.GetRollbackOf() != 0 {
		response, err := planRequestedRollback(cli, requested)
		return response, cmdclient.WebError(err)
	}
	response, err := planPasted(ctx, cli, requested)
	return response, cmdclient.WebError(err)
}

func planPasted(ctx context.Context, cli *cmdclient.Client, pasted *webv1.Source) (*webv1.PlanDeployResponse, error) {
	d, err := openPasted(ctx, cli, pasted)
	if err != nil {
		return nil, err
	}
	if err := d.resolve(); err != nil {
		return nil, err
	}
	plan, err := planNow(cli, d.src.project, d.options)
	if err != nil {
		return nil, err
	}
	return d.describe(plan).forWeb(d.src), nil
}

func planRequestedRollback(cli *cmdclient.Client, requested *webv1.Source) (*webv1.PlanDeployResponse, error) {
	r, err := openRequestedRollback(cli, requested)
	if err != nil {
		return nil, err
	}
	if err := r.src.checkHasVMs(cli); err != nil {
		return nil, err
	}
	plan, err := planNow(cli, r.src.project, r.options)
	if err != nil {
		return nil, err
	}
	return describeWhole(cli, plan).forWeb(r.src), nil
}

func (p proposal) forWeb(src *source) *webv1.PlanDeployResponse {
	return &webv1.PlanDeployResponse{Plan: p.description, Obstacle: cmdclient.WebDetail(src.firstObstacle(p.plan))}
}

// Deploy executes the accepted plan.
func (d WebDeployer) Deploy(req *webv1.DeployRequest, output io.Writer) error {
	cli, end := d.Client.ForWeb(d.Client.CommandContext(), output)
	defer end()

	if req.Source.GetRollbackOf() != 0 {
		return cmdclient.WebError(runRequestedRollback(cli, req))
	}
	return cmdclient.WebError(deployPasted(cli, req))
}

func deployPasted(cli *cmdclient.Client, req *webv1.DeployRequest) error {
	d, err := openPasted(cli.Context(), cli, req.Source)
	if err != nil {
		return err
	}
	d.confirm = func(_ *cmdclient.Client, plan *blixardv1.DeployPlan) error { return checkAccepted(plan, req.Accepted) }
	return d.deploy()
}

func runRequestedRollback(cli *cmdclient.Client, req *webv1.DeployRequest) error {
	r, err := openRequestedRollback(cli, req.Source)
	if err != nil {
		return err
	}
	return r.run(func(_ *cmdclient.Client, plan *blixardv1.DeployPlan) error {
		if err := checkLastDeploy(cli, req.Source); err != nil {
			return err
		}
		return checkAccepted(plan, req.Accepted)
	})
}

// checkLastDeploy returns an error if a rollback would undo a later deploy than the user has seen. The plans of the two
// may be equal, because they leave out the values of variables.
func checkLastDeploy(cli *cmdclient.Client, requested *webv1.Source) error {
	list, err := cli.ListProject(requested.Project, freshRead)
	if err != nil {
		return err
	}
	isFromLaterDeploy := func(vm *blixardv1.VM) bool {
		return rollout.IsInProject(vm, requested.Project) && rollout.RecordOf(vm.Annotations).Number > requested.RollbackOf
	}
	if !slices.ContainsFunc(list.Vms, isFromLaterDeploy) {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: "the project was deployed again in the meantime, so nothing was rolled back",
		Next: "close the form, and check the project",
	}
}

// checkAccepted returns an error unless a plan has the changes and the warnings that the user has accepted.
func checkAccepted(plan, accepted *blixardv1.DeployPlan) error {
	hasSameChanges := slices.EqualFunc(plan.Items, accepted.GetItems(), isSameChange)
	if hasSameChanges && slices.Equal(plan.Warnings, accepted.GetWarnings()) {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: "the plan has changed, so nothing was deployed",
		Next: "show the plan again",
	}
}

// isSameChange reports whether two items for the same text change the cluster in the same way.
func isSameChange(a, b *blixardv1.DeployItem) bool {
	return a.Kind == b.Kind && a.Name == b.Name && a.State == b.State && a.Digest == b.Digest
}

func openRequestedRollback(cli *cmdclient.Client, requested *webv1.Source) (*rollback, error) {
	if requested.Project == "" {
		return nil, failure.Usagef("a rollback requires the name of a project")
	}
	if err := checkProjectName(requested.Project); err != nil {
		return nil, err
	}
	return newRollback(cli, sourceWithName(requested.Project), defaultBootFlags()), nil
}

func openPasted(ctx context.Context, cli *cmdclient.Client, pasted *webv1.Source) (*deployment, error) {
	files, err := project.LoadPasted(ctx, pasted.GetText(), pasted.GetCompose(), pasted.GetProject())
	if err != nil {
		return nil, err
	}
	if err := checkProjectName(files.Name); err != nil {
		return nil, err
	}
	src := &source{project: deploy.ProjectOf(files), files: files, origin: "the web console"}
	return Default().newDeployment(cli, src, UpOptions{}), nil
}
