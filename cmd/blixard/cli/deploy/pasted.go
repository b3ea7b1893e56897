package deploy

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy"
)

// PastedDeployer runs 'blixard deploy' for the web console.
type PastedDeployer struct{ Session *session.Session }

// Plan returns the plan of --dry-run.
func (d PastedDeployer) Plan(ctx context.Context, pasted *webv1.Source) (*webv1.PlanDeployResponse, error) {
	s, end := d.Session.ForWeb(ctx, io.Discard)
	defer end()

	src, err := openPasted(ctx, pasted)
	if err != nil {
		return nil, apiError(err)
	}
	cmd := Default()
	if err := cmd.resolve(s, src); err != nil {
		return nil, apiError(err)
	}

	plan, description, err := cmd.plan(s, src)
	if err != nil {
		return nil, apiError(err)
	}
	return &webv1.PlanDeployResponse{Plan: description, Obstacle: errorDetail(src.firstObstacle(plan))}, nil
}

// Deploy executes the accepted plan.
func (d PastedDeployer) Deploy(req *webv1.DeployRequest, output io.Writer) error {
	s, end := d.Session.ForWeb(d.Session.CommandContext(), output)
	defer end()

	src, err := openPasted(s.Context(), req.Source)
	if err != nil {
		return apiError(err)
	}
	src.confirm = func(_ *session.Session, plan *blixardv1.DeployPlan) error {
		return checkAccepted(plan, req.Accepted)
	}
	return apiError(Default().deployWithLock(s, src))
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

// errorDetail returns the three lines of a command's failure in the form of the API, or nil.
func errorDetail(err error) *blixardv1.Error {
	if err == nil {
		return nil
	}
	f := failure.AsFailure(err)
	return &blixardv1.Error{Message: strings.TrimSpace(f.What + "\n" + f.Why), Advice: f.Next}
}

// apiError converts the error of a command, which may be nil, for the web console.
func apiError(err error) error {
	if err == nil {
		return nil
	}
	if connect.CodeOf(err) == connect.CodeUnavailable && client.ErrorDetail(err) == nil {
		return err // the page explains a failed connection
	}

	detail := errorDetail(err)
	refusal := connect.NewError(connect.CodeFailedPrecondition, errors.New(detail.Message))
	if encoded, err := connect.NewErrorDetail(detail); err == nil {
		refusal.AddDetail(encoded)
	}
	return refusal
}
