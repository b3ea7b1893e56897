package backup

import (
	"context"
	"io"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
)

// WebRestorer runs 'blixard backup restore' for the web console.
type WebRestorer struct{ Client *cmdclient.Client }

// Plan returns the plan of --dry-run.
func (r WebRestorer) Plan(ctx context.Context, chosen *webv1.RestoreChoice) (*blixardv1.RestorePlan, error) {
	cli, end := r.Client.ForWeb(ctx, io.Discard)
	defer end()

	plan, err := planFor(cli, chosen)
	return plan, cmdclient.WebError(err)
}

// Restore executes the accepted plan, and waits until its VMs have started.
func (r WebRestorer) Restore(request *webv1.RestoreRequest, output io.Writer) error {
	cli, end := r.Client.ForWeb(r.Client.CommandContext(), output)
	defer end()

	req := requestFor(request.Choice)
	err := restore(cli, req, func() (*blixardv1.RestorePlan, error) {
		// A form may stay open for hours, and a deploy may have created a deleted volume again.
		plan, err := planFor(cli, request.Choice)
		if err != nil {
			return nil, err
		}
		if !hasSameEffect(plan, request.Accepted) {
			return nil, &failure.Failure{Code: failure.ExitConflict, What: "the plan has changed, so nothing was restored", Next: "open the form again"}
		}
		return callRestore(cli, req, hidePlan)
	})
	return cmdclient.WebError(err)
}

// hasSameEffect reports whether two plans replace and restart the same. Each plan chooses its hosts again.
func hasSameEffect(a, b *blixardv1.RestorePlan) bool {
	isSameItem := func(a, b *blixardv1.RestoreItem) bool {
		isSameTarget := a.Kind == b.Kind && a.Name == b.Name
		return isSameTarget && a.BackupId == b.BackupId && a.Replaces == b.Replaces
	}
	return slices.EqualFunc(a.GetItems(), b.GetItems(), isSameItem) && slices.Equal(a.GetRestartedVms(), b.GetRestartedVms())
}

func planFor(cli *cmdclient.Client, chosen *webv1.RestoreChoice) (*blixardv1.RestorePlan, error) {
	req := requestFor(chosen)
	req.ValidateOnly = true
	return callRestore(cli, req, hidePlan)
}

func requestFor(chosen *webv1.RestoreChoice) *blixardv1.RestoreBackupRequest {
	return &blixardv1.RestoreBackupRequest{
		Kind:      chosen.GetKind(),
		Name:      chosen.GetName(),
		BackupIds: []string{chosen.GetBackupId()},
		NewName:   chosen.GetNewName(),
	}
}
