package backup

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type deleteCmd struct {
	Names  []string `arg:"" name:"name" help:"Ids of backups, or projects, VMs and volumes whose backups are all deleted." predictor:"vm"`
	DryRun bool     `help:"List the backups, and delete nothing."`
}

func (c *deleteCmd) Run(cli *cmdclient.Client) error {
	if !cli.Flags.Wait {
		return failure.Usagef("backup delete does not support --no-wait, because the deletion ends with the command")
	}

	cli.ExtendTimeout(repositoryTimeout)
	plan, err := sendDeletion(cli, &blixardv1.DeleteBackupsRequest{Names: c.Names, DryRun: true})
	if err != nil {
		return err
	}
	if c.DryRun {
		return cli.Print(plan, c.table(plan.Backups))
	}
	if err := c.confirm(cli, plan.Backups); err != nil {
		return err
	}

	// Newer backups may have been written during the question.
	request := &blixardv1.DeleteBackupsRequest{}
	for _, backup := range plan.Backups {
		request.Names = append(request.Names, backup.Id)
	}
	resume := cli.SuspendTimeout()
	defer resume()
	result, err := sendDeletion(cli, request)
	if err != nil {
		return err
	}

	if cli.Format.IsTable() {
		fmt.Fprintf(cli.Out, "Deleted %s, and freed %s.\n", output.Count(len(result.Backups), "backup"), output.Bytes(result.FreedBytes))
		fmt.Fprintln(cli.Err, "Data that other backups share are kept. The cluster's state is now saved again, so that a restore doesn't miss the deleted ones.")
		return nil
	}
	return cli.Print(result, c.table(result.Backups))
}

// confirm lists the backups, and asks. It fails if the user can't answer.
func (c *deleteCmd) confirm(cli *cmdclient.Client, backups []*blixardv1.Backup) error {
	if err := c.table(backups).Print(cli.Err, false); err != nil {
		return err
	}
	if !cli.CanConfirm() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "backup delete needs a confirmation",
			Why:  "a deleted backup can't be brought back",
			Next: output.SkipQuestion,
		}
	}
	return cli.Confirm("Delete " + output.Count(len(backups), "backup") + " permanently?")
}

// table lists backups, with a warning if they contain more than the user has named.
func (c *deleteCmd) table(backups []*blixardv1.Backup) output.Table {
	table := output.Table{Head: []string{"ID", "TIME", "KIND", "NAME", "PROJECT", "VOLUMES"}}
	var otherVMs []string
	for _, backup := range backups {
		id := fmt.Sprintf("%.8s", backup.Id)
		table.AddRow(id, id, output.Date(backup.Time), kindName(backup.Kind), backup.Name, backup.Project, strings.Join(backup.Volumes, ","))

		isNamed := slices.ContainsFunc(c.Names, func(name string) bool {
			return name == backup.Name || name == backup.Project || strings.HasPrefix(backup.Id, name)
		})
		if !isNamed && !slices.Contains(otherVMs, backup.Name) {
			otherVMs = append(otherVMs, backup.Name)
		}
	}

	for _, vm := range otherVMs {
		table.Notes = append(table.Notes, "Warning: a backup is deleted as a whole, so the VM "+vm+" and its other volumes lose theirs too.")
	}
	return table
}

// sendDeletion shows the progress of a request, and returns its result.
func sendDeletion(cli *cmdclient.Client, request *blixardv1.DeleteBackupsRequest) (*blixardv1.DeleteBackupsResponse, error) {
	progress := cli.NewProgress()
	defer progress.Clear()
	progress.Set("reading the repository")

	stream, err := cli.API.Backup.DeleteBackups(cli.Context(), request)
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	for stream.Receive() {
		if stream.Msg().Message == "" {
			return stream.Msg(), nil
		}
		progress.Set("%s", stream.Msg().Message)
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	return nil, io.ErrUnexpectedEOF
}
