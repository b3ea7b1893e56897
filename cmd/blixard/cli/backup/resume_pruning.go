package backup

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type resumePruningCmd struct{}

func (*resumePruningCmd) Run(cli *cmdclient.Client) error {
	seen, err := cli.API.Backup.GetBackupStatus(cli.Context(), &blixardv1.GetBackupStatusRequest{})
	if err != nil {
		return err
	}
	writer := seen.OtherWriter
	if writer == nil {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the pruning has found no other cluster in the repository",
			Next: "'blixard backup status' shows the state of the backups",
		}
	}

	fmt.Fprintf(cli.Err, "Generation %d of the cluster %s has written to the repository.\n", writer.Generation, output.OneLine(writer.ClusterId))
	if !cli.CanConfirm() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "resume-pruning needs a confirmation",
			Why:  "the pruning may delete backups that the other cluster still needs",
			Next: "blixard backup resume-pruning -y",
		}
	}
	if err := cli.Confirm("Has that cluster stopped using the repository permanently?"); err != nil {
		return err
	}

	return cli.RunChange(func(id string) error {
		req := &blixardv1.ResumePruningRequest{RequestId: id, ClusterId: writer.ClusterId, Generation: writer.Generation, WriterRevision: writer.Revision}
		status, err := cli.API.Backup.ResumePruning(cli.Context(), req)
		if err != nil {
			return err
		}
		return cli.PrintText(status, "", "The pruning continues, until another cluster writes again.\n")
	})
}
