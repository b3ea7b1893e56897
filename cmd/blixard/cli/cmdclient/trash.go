package cmdclient

import (
	"fmt"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// PurgeFlag is the flag of each command that deletes volumes or disks.
type PurgeFlag struct {
	Purge bool `help:"Delete the data at once, instead of moving them to the trash."`
}

// DeletionQuestion returns the question whether to delete an object, such as "volume data".
func (f PurgeFlag) DeletionQuestion(object string) string {
	if f.Purge {
		return "Permanently delete " + object + "?"
	}
	return "Delete " + object + "?"
}

// ConfirmDeletion asks before a command deletes the volumes and VMs of a request. question is asked only on a terminal, and
// may be empty. But if the trash can't keep the data, only an answer, --purge or --yes lets the command continue.
func (f PurgeFlag) ConfirmDeletion(cli *Client, question string, request *blixardv1.ForecastTrashRequest) (TrashForecast, error) {
	var forecast TrashForecast
	if !f.Purge {
		var err error
		if forecast, err = cli.ForecastTrash(request); err != nil {
			return nil, err
		}
	}

	warnings := forecast.Warnings()
	if len(warnings) == 0 {
		if question == "" {
			return forecast, nil
		}
		return forecast, cli.Confirm(question)
	}

	if !cli.Yes && !cli.IsInteractive() {
		return nil, &failure.Failure{
			Code: failure.ExitConflict,
			What: "the deletion requires a confirmation; nothing was changed",
			Why:  strings.Join(warnings, " "),
			Next: "free other space, which 'blixard system df' shows; to lose the data permanently, add --yes",
		}
	}
	fmt.Fprintln(cli.Err, strings.Join(warnings, "\n"))
	return forecast, cli.Confirm(strings.TrimSpace(question + " Lose these data permanently?"))
}

// TrashForecast tells what would become of the persistent data of a deletion.
type TrashForecast []*blixardv1.TrashForecast

// ForecastTrash asks whether the trash can keep the data of a deletion. A server with release 0.1.0 gives an empty forecast.
func (cli *Client) ForecastTrash(request *blixardv1.ForecastTrashRequest) (TrashForecast, error) {
	if len(request.Volumes) == 0 && len(request.Vms) == 0 {
		return nil, nil
	}

	response, err := cli.API.Disk.ForecastTrash(cli.Context(), request)

	// Only admins get as far as the missing method. For a user without any right, the deletion has the better error.
	if code := connect.CodeOf(err); code == connect.CodeUnimplemented || code == connect.CodePermissionDenied {
		return nil, nil
	}
	return response.GetDisks(), err
}

// Warnings returns a sentence for each disk that the trash can't keep.
func (f TrashForecast) Warnings() (warnings []string) {
	for _, disk := range f {
		if disk.Outcome == blixardv1.TrashOutcome_TRASH_OUTCOME_PURGED {
			warning := fmt.Sprintf("The trash can't keep %s, because space is short on %s.", disk.Disk, strings.Join(disk.Nodes, " and "))
			warnings = append(warnings, output.OneLine(warning))
		}
	}
	return warnings
}

// MentionTrash tells the user where deleted data are, as far as the forecast before the deletion has shown that. It omits
// how long they stay, because that is a setting, and a host that fills later shortens the time. The lines go to standard
// error, because the standard output of 'volume rm' is that of Docker.
func (cli *Client) MentionTrash(forecast TrashForecast) {
	var kept []string
	for _, disk := range forecast {
		switch {
		case disk.Outcome == blixardv1.TrashOutcome_TRASH_OUTCOME_KEPT:
			kept = append(kept, disk.Disk)
		case disk.Outcome == blixardv1.TrashOutcome_TRASH_OUTCOME_UNSPECIFIED && len(disk.Nodes) > 0:
			note := fmt.Sprintf("Whether the trash keeps %s is unknown, because %s did not answer.", disk.Disk, strings.Join(disk.Nodes, " and "))
			fmt.Fprintln(cli.Err, output.OneLine(note))
		}
	}
	if len(kept) == 0 {
		return
	}

	subject := "Deleted data"
	if len(kept) < len(forecast) {
		subject = "The data of " + output.OneLine(strings.Join(kept, ", "))
	}
	fmt.Fprintln(cli.Err, subject+" go to the trash, which 'blixard disk list --trash' shows.")
}
