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

// Plan returns the plan of --dry-run.
func (d WebDeployer) Plan(ctx context.Context, pasted *webv1.Source) (*webv1.PlanDeployResponse, error) {
	cli, end := d.Client.ForWeb(ctx, io.Discard)
	defer end()

	cmd, src, err := commandFor(ctx, pasted)
	if err != nil {
		return nil, cmdclient.WebError(err)
	}
	if err := cmd.resolve(cli, src); err != nil {
		return nil, cmdclient.WebError(err)
	}

	cmd.DryRun = true // the page shows a busy VM at once
	plan, description, err := cmd.plan(cli, src)
	if err != nil {
		return nil, cmdclient.WebError(err)
	}
	return &webv1.PlanDeployResponse{Plan: description, Obstacle: cmdclient.WebDetail(src.firstObstacle(plan))}, nil
}

// Deploy executes the accepted plan.
func (d WebDeployer) Deploy(req *webv1.DeployRequest, output io.Writer) error {
	cli, end := d.Client.ForWeb(d.Client.CommandContext(), output)
	defer end()

	cmd, src, err := commandFor(cli.Context(), req.Source)
	if err != nil {
		return cmdclient.WebError(err)
	}
	src.confirm = func(_ *cmdclient.Client, plan *blixardv1.DeployPlan) error {
		if err := checkLastDeploy(cli, req.Source); err != nil {
			return err
		}
		return checkAccepted(plan, req.Accepted)
	}
	return cmdclient.WebError(cmd.deployWithLock(cli, src))
}

// checkLastDeploy returns an error if a rollback would undo a later deploy than the user has seen. The plans of the two
// may be equal, because they leave out the values of variables.
func checkLastDeploy(cli *cmdclient.Client, requested *webv1.Source) error {
	if requested.GetRollbackOf() == 0 {
		return nil
	}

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

// commandFor returns the command and the source for a request of the page.
func commandFor(ctx context.Context, requested *webv1.Source) (*Cmd, *source, error) {
	cmd := Default()
	if requested.GetRollbackOf() == 0 {
		src, err := openPasted(ctx, requested)
		return cmd, src, err
	}

	if requested.Project == "" {
		return nil, nil, failure.Usagef("a rollback requires the name of a project")
	}
	cmd.rollback = true
	return cmd, &source{project: &rollout.Project{Name: requested.Project}}, checkProjectName(requested.Project)
}

func openPasted(ctx context.Context, pasted *webv1.Source) (*source, error) {
	files, err := project.LoadPasted(ctx, pasted.GetText(), pasted.GetCompose(), pasted.GetProject())
	if err != nil {
		return nil, err
	}
	if err := checkProjectName(files.Name); err != nil {
		return nil, err
	}
	return &source{project: deploy.ProjectOf(files), files: files, origin: "the web console"}, nil
}
