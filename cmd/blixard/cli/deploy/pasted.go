package deploy

import (
	"context"
	"errors"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// PastedDeployer runs 'blixard deploy' for the web console.
type PastedDeployer struct{ Session *session.Session }

// defaultDeploy returns the command without flags.
func defaultDeploy() *Cmd { return &Cmd{BootCheck: true, BootTimeout: 5 * time.Minute} }

// Plan returns the plan of --dry-run.
func (d PastedDeployer) Plan(ctx context.Context, pasted *webv1.Source) (*webv1.PlanDeployResponse, error) {
	s, end := d.Session.ForWeb(ctx, io.Discard)
	defer end()
	src, err := openPasted(ctx, pasted)
	if err == nil {
		err = defaultDeploy().resolve(s, src)
	}
	if err != nil {
		return nil, apiError(err)
	}
	plan, text, err := defaultDeploy().plan(s, src)
	if err != nil {
		return nil, apiError(err)
	}
	return &webv1.PlanDeployResponse{Plan: text, Obstacle: errorDetail(firstObstacle(plan))}, nil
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
		if slices.EqualFunc(plan.Items, req.Accepted.GetItems(), isSameChange) && slices.Equal(plan.Warnings, req.Accepted.GetWarnings()) {
			return nil
		}
		return &failure.Failure{Code: failure.ExitConflict, What: "the plan has changed, so nothing was deployed", Next: "show the plan again"}
	}
	return apiError(s.WithLock(rollout.Lock(src.project.Name), func(held context.Context, id uint64) error {
		return defaultDeploy().deploy(held, s, src, id)
	}))
}

// Each plan chooses hosts and free ports again.
var (
	chosenHosts = regexp.MustCompile(` on [^;]+`)
	chosenPort  = regexp.MustCompile(`(\.host_port \S+ → )\d+$`)
)

// isSameChange reports whether two items for the same text change the cluster in the same way.
func isSameChange(a, b *blixardv1.DeployItem) bool { return slices.Equal(changeOf(a), changeOf(b)) }

func changeOf(item *blixardv1.DeployItem) []string {
	change := []string{item.Kind, item.Name, item.State}
	if state := vocab.StateOf(item); state != vocab.ItemChanged && state != vocab.ItemRemoved {
		return change // the details follow from the text, or only report a status
	}
	for _, difference := range item.Differences {
		change = append(change, chosenPort.ReplaceAllString(difference, "$1"))
	}
	return append(change, chosenHosts.ReplaceAllString(item.Effect, ""))
}

func openPasted(ctx context.Context, pasted *webv1.Source) (*source, error) {
	p, err := project.LoadPasted(ctx, pasted.GetText(), pasted.GetCompose(), pasted.GetProject())
	if err != nil {
		return nil, err
	}
	return &source{project: deploy.ProjectOf(p), files: p, origin: "the web console"}, checkProjectName(p.Name)
}

// errorDetail returns the three lines of a command's failure in the form of the API, or nil.
func errorDetail(err error) *blixardv1.Error {
	if err == nil {
		return nil
	}
	f := failure.AsFailure(err)
	return &blixardv1.Error{Message: strings.TrimSpace(f.What + "\n" + f.Why), Advice: f.Next}
}

func apiError(err error) error {
	if connect.CodeOf(err) == connect.CodeUnavailable && client.ErrorDetail(err) == nil {
		return err // the page explains a failed connection
	}
	detail := errorDetail(err)
	if detail == nil {
		return nil
	}
	refusal := connect.NewError(connect.CodeFailedPrecondition, errors.New(detail.Message))
	if encoded, err := connect.NewErrorDetail(detail); err == nil {
		refusal.AddDetail(encoded)
	}
	return refusal
}
