package backup

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/backup/calendar"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type statusCmd struct {
	Stale bool `help:"Accept data that may be out of date. Works without a quorum."`
}

func (c *statusCmd) Run(cli *cmdclient.Client) error {
	status, err := cli.API.Backup.GetBackupStatus(cli.Context(), &blixardv1.GetBackupStatusRequest{Stale: c.Stale})
	if err != nil {
		return err
	}

	if cli.Format.IsTable() && !status.Enabled && isTrial(cli) {
		fmt.Fprintf(cli.Out, "This cluster is a trial restore, which only reads the backups in %s. 'blixard backup list' shows them.\n",
			output.OneLine(status.Settings.GetTarget()))
		return nil
	}

	if cli.Format.IsTable() {
		fmt.Fprint(cli.Out, describeSettings(status))
		if status.Settings == nil {
			return nil
		}
		if size := status.RepositorySize; size != nil {
			fmt.Fprintf(cli.Out, "The backups use %s, as of %s.\n", output.Bytes(size.SizeBytes), output.Date(size.MeasureTime))
		}
		printGaps(cli.Out, status)
		cluster.PrintAlerts(cli.Out, status.Alerts)
		fmt.Fprintln(cli.Out)
	}
	if err := cli.Print(status, subjectTable(status.Subjects)); err != nil {
		return err
	}
	if len(status.Alerts) > 0 {
		return &failure.Failure{Code: failure.ExitPartial, What: "the backups have " + output.Count(len(status.Alerts), "problem")}
	}
	return nil
}

// isTrial reports whether the cluster is known to be a trial restore.
func isTrial(cli *cmdclient.Client) bool {
	restore, _ := cluster.GetRestore(cli)
	return restore.GetTrial() != nil
}

// describeSettings returns some lines about when and where backups are made.
func describeSettings(status *blixardv1.BackupStatus) string {
	settings := status.Settings
	if settings == nil {
		return "Backups are off: see 'blixard backup enable --help'.\n"
	}

	place := fmt.Sprintf("The backups are in %s.\n", output.OneLine(settings.Target))
	if settings.Server != "" {
		place = fmt.Sprintf("The backups are in the directory %s of the server %s. They stop while %[2]s is down, and are lost with its disk.\n",
			output.OneLine(settings.Target), settings.Server)
	}
	if !status.Enabled {
		return "No more backups are made, until 'blixard backup enable'.\n" + place
	}

	when := settings.Schedule
	if schedule, ok := calendar.Parse(settings.Schedule); ok {
		phrase := schedule.String()
		when = strings.ToUpper(phrase[:1]) + phrase[1:]
	}

	keep := settings.Retention
	kept := fmt.Sprintf("It keeps %d daily, %d weekly and %d monthly backups, and every backup of the last %s.",
		keep.GetDaily(), keep.GetWeekly(), keep.GetMonthly(), output.Count(int(keep.GetHours()), "hour"))
	if status.RefusesDeletions {
		kept = "It keeps all backups, because the repository refuses deletions."
	}
	return fmt.Sprintf("%s (%s), Blixard backs up all volumes, writable shares and the cluster's configuration. %s\n%s", when, settings.TimeZone, kept, place)
}

// printGaps prints what a user might wrongly rely on.
func printGaps(to io.Writer, status *blixardv1.BackupStatus) {
	for _, gap := range status.Uncovered {
		fmt.Fprintf(to, "Not covered: %s.\n", output.OneLine(gap))
	}
	if status.PruningWarning != "" {
		fmt.Fprintf(to, "Warning: %s.\n", output.OneLine(status.PruningWarning))
	}
	if !status.HasWebhook {
		fmt.Fprintln(to, cluster.NoWebhookNote)
	}
}

func subjectTable(subjects []*blixardv1.BackupSubject) output.Table {
	table := output.Table{
		Head: []string{"KIND", "NAME", "STATE", "LAST BACKUP", "AGE", "NEXT"},
		Wide: []string{"READ", "UPLOADED", "SCHEDULE", "VOLUMES"},
	}
	for _, subject := range subjects {
		var id, age, read, added, next string
		if saved := subject.Saved; saved != nil {
			id = fmt.Sprintf("%.8s", saved.BackupId)
			age = output.Age(saved.StartTime)
			read = sizeText(subject.Kind, saved.ReadBytes)
			added = sizeText(subject.Kind, saved.AddedBytes)
		}
		if subject.DueTime != nil {
			next = output.Date(subject.DueTime)
		}
		table.AddRow(nameOf(subject),
			kindName(subject.Kind), subject.Name, stateOf(subject), id, age, next,
			read, added, subject.Schedule, output.OneLine(strings.Join(slices.Concat(subject.Volumes, subject.Shares), ",")))

		if warning := subject.Saved.GetMessage(); warning != "" {
			table.Notes = append(table.Notes, nameOf(subject)+": "+output.OneLine(warning))
		}
	}
	return table
}

func stateOf(subject *blixardv1.BackupSubject) string {
	switch {
	case subject.Running != nil:
		return fmt.Sprintf("saving on %s, %s read", subject.Running.Server, output.Bytes(subject.Running.ReadBytes))
	case subject.Requested:
		return "waiting"
	case subject.Failed != nil:
		return "failed"
	case subject.Saved == nil && subject.DueTime == nil: // backups are off, or the data are still being restored
		return "not scheduled"
	case subject.Saved == nil:
		return "no backup yet"
	case subject.Saved.Incomplete:
		return "incomplete"
	}
	return "saved"
}
