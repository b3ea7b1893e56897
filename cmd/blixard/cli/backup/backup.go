// Package backup has the commands of 'blixard backup'. The servers do the work: see package rpc/backup.
package backup

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Cmd is 'blixard backup'.
type Cmd struct {
	Enable     enableCmd     `cmd:"" help:"Back up the cluster and all volumes each night, or change the settings."`
	Status     statusCmd     `cmd:"" help:"Show the newest backup of each VM and volume, and what is not covered. Exits with 7 for an alert."`
	List       listCmd       `cmd:"" aliases:"ls" help:"List the backups in the repository."`
	Create     createCmd     `cmd:"" help:"Create backups now."`
	Restore    restoreCmd    `cmd:"" help:"Bring back a project, a VM or a volume, in place or under another name."`
	Verify     verifyCmd     `cmd:"" help:"Boot a backup in isolation, and run its health checks."`
	Files      filesCmd      `cmd:"" help:"Print the compose file of a project, or another file of its deploy, from a backup."`
	Delete     deleteCmd     `cmd:"" aliases:"rm" help:"Delete backups, and free their space. Asks first."`
	AcceptLoss acceptLossCmd `cmd:"" group:"Rarely needed:" help:"Give up the backups that have vanished from the repository, so that pruning continues."`
	Sheet      sheetCmd      `cmd:"" help:"Write the recovery sheet again."`
	Disable    disableCmd    `cmd:"" help:"Make no more backups. The existing ones can still be restored."`

	ResumePruning resumePruningCmd `cmd:"" group:"Rarely needed:" help:"Let the pruning continue after another cluster has written to the repository."`
}

// repositoryTimeout is the time limit of a call that opens the repository. restic retries for minutes before it fails.
const repositoryTimeout = 6 * time.Minute

func kindName(kind blixardv1.BackupKind) string {
	return output.KebabCase(kind.String(), "BACKUP_KIND_")
}

// sizeText formats a size of a backup. The cluster's state is not counted, and "0 B" would look like an empty backup.
func sizeText(kind blixardv1.BackupKind, size uint64) string {
	if kind == blixardv1.BackupKind_BACKUP_KIND_CLUSTER && size == 0 {
		return "-"
	}
	return output.Bytes(size)
}

type listCmd struct {
	Name string `arg:"" optional:"" help:"Show only the backups of this project, VM or volume." predictor:"vm"`
}

func (c *listCmd) Run(cli *cmdclient.Client) error {
	cli.ExtendTimeout(repositoryTimeout)
	list, err := cli.API.Backup.ListBackups(cli.Context(), &blixardv1.ListBackupsRequest{Name: c.Name})
	if err != nil {
		return err
	}

	table := output.Table{
		Head: []string{"ID", "TIME", "KIND", "NAME", "PROJECT", "SIZE"},
		Wide: []string{"UPLOADED", "READ", "VOLUMES", "CLUSTER", "NOTES"},
	}
	for _, backup := range list.Backups {
		id := fmt.Sprintf("%.8s", backup.Id)
		table.AddRow(id,
			id, output.Date(backup.Time), kindName(backup.Kind), backup.Name, backup.Project,
			sizeText(backup.Kind, backup.DataBytes), sizeText(backup.Kind, backup.AddedBytes),
			sizeText(backup.Kind, backup.ReadBytes), strings.Join(backup.Volumes, ","), backup.ClusterId, strings.Join(backup.Notes, "; "))
	}
	if len(list.Backups)+len(list.Missing) == 0 && c.Name != "" {
		table.Notes = append(table.Notes, fmt.Sprintf("No backup has a project, a VM or a volume named %q.", c.Name))
	}
	for _, backup := range list.Missing {
		table.Notes = append(table.Notes, fmt.Sprintf("Missing: %.8s of %s, from %s.",
			backup.Id, cmp.Or(output.OneLine(backup.Name), "the cluster"), output.Date(backup.Time)))
	}
	if err := cli.Print(list, table); err != nil {
		return err
	}

	if list.Damage != "" {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "the list may lack backups",
			Why:  output.OneLine(list.Damage),
			Next: "if a newer Blixard has written them, install that version; otherwise 'restic check' shows the damage, with the values of the recovery sheet",
		}
	}
	if len(list.Missing) > 0 {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "the repository has lost " + output.Count(len(list.Missing), "backup"),
			Why:  fmt.Sprintf("%.8s is missing, although the retention keeps it", list.Missing[0].Id),
			Next: "put the files back into snapshots/ of the repository if you can, and run 'blixard backup create'",
		}
	}
	return nil
}

type disableCmd struct{}

func (*disableCmd) Run(cli *cmdclient.Client) error {
	if err := cli.Confirm("Make no more backups?"); err != nil {
		return err
	}

	return cli.RunChange(func(id string) error {
		status, err := cli.API.Backup.DisableBackups(cli.Context(), &blixardv1.DisableBackupsRequest{RequestId: id})
		if err != nil {
			return err
		}
		return cli.PrintText(status, "", describeSettings(status))
	})
}

// nameOf returns the name of a VM or a volume, or "cluster".
func nameOf(subject *blixardv1.BackupSubject) string { return cmp.Or(subject.Name, "cluster") }
