package backup

import (
	"context"
	"io"

	"github.com/blixard/blixard/cmd/blixard/cli/session"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
)

// WebRestorer runs 'blixard backup restore' for the web console.
type WebRestorer struct{ Session *session.Session }

// Plan returns the plan of --dry-run.
func (r WebRestorer) Plan(ctx context.Context, chosen *webv1.RestoreChoice) (*blixardv1.RestorePlan, error) {
	s, end := r.Session.ForWeb(ctx, io.Discard)
	defer end()

	req := requestFor(chosen)
	req.ValidateOnly = true
	plan, err := callRestore(s, req, hidePlan)
	return plan, session.WebError(err)
}

// Restore restores the backup, and waits until its VMs have started.
func (r WebRestorer) Restore(chosen *webv1.RestoreChoice, output io.Writer) error {
	s, end := r.Session.ForWeb(r.Session.CommandContext(), output)
	defer end()

	return session.WebError(restore(s, requestFor(chosen), hidePlan))
}

func requestFor(chosen *webv1.RestoreChoice) *blixardv1.RestoreBackupRequest {
	return &blixardv1.RestoreBackupRequest{
		Kind:      chosen.GetKind(),
		Name:      chosen.GetName(),
		BackupIds: []string{chosen.GetBackupId()},
		NewName:   chosen.GetNewName(),
	}
}
