package cluster

import (
	"fmt"
	"io"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	trialPollInterval = 500 * time.Millisecond
	// trialFailurePatience is how long failures must last before they are the result. A copy or a start is tried again meanwhile.
	trialFailurePatience = 15 * time.Second
)

// runTrial begins or continues a trial restore, and prints its result. A trial changes nothing that exists, so there is no question.
func runTrial(cli *cmdclient.Client, req *blixardv1.PlanRecoveryRequest, plan *blixardv1.RecoveryPlan) error {
	fmt.Fprintln(cli.Err, "This is a trial: it only reads the backups, contacts no node of the real cluster, and gives its VMs no way out.")
	if err := recoverCluster(cli, &blixardv1.RecoverClusterRequest{Sheet: req.Sheet, BackupIds: plan.BackupIds, Trial: true}); err != nil {
		return err
	}
	return awaitTrial(cli)
}

// awaitTrial waits until each volume and VM of a trial has a result, and prints the report. The error is nil if none has failed.
func awaitTrial(cli *cmdclient.Client) error {
	restore, err := pollTrial(cli)
	if err != nil {
		return err
	}

	if cli.Format.IsData() {
		if err := cli.PrintData(restore); err != nil {
			return err
		}
	} else {
		printTrial(cli.Out, restore.Trial)
	}

	failed := itemsWith(restore.Trial, blixardv1.TrialResult_TRIAL_RESULT_FAILED)
	if len(failed) == 0 {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: fmt.Sprintf("%d of %d volumes and VMs have not come back", len(failed), len(restore.Trial.Items)),
		Why:  output.OneLine(failed[0].Subject + ": " + failed[0].Message),
		Next: "look into it with 'blixard vm explain NAME' and 'blixard logs NAME'; the trial continues, and 'blixard cluster restore' reports again",
	}
}

func pollTrial(cli *cmdclient.Client) (*blixardv1.Restore, error) {
	defer cli.SuspendTimeout()()
	progress := cli.NewProgress()
	defer progress.Clear()

	lastWait := time.Now()
	for {
		restore, err := GetRestore(cli)
		if connect.CodeOf(err) == connect.CodeUnavailable {
			return nil, &failure.Failure{Code: failure.ExitError, What: "the node of the trial does not respond", Why: err.Error(), Next: "'blixard cluster restore' continues"}
		}
		if err != nil {
			return nil, err
		}

		waiting := itemsWith(restore.Trial, blixardv1.TrialResult_TRIAL_RESULT_WAITING)
		failed := itemsWith(restore.Trial, blixardv1.TrialResult_TRIAL_RESULT_FAILED)
		switch {
		case !cli.Flags.Wait:
			return restore, nil
		case len(waiting) > 0:
			lastWait = time.Now()
			progress.Set("%d to go; %s", len(waiting), output.OneLine(waiting[0].Subject+": "+waiting[0].Message))
		case len(failed) > 0 && time.Since(lastWait) < trialFailurePatience:
			progress.Set("%s", output.OneLine(failed[0].Subject+": "+failed[0].Message))
		default:
			return restore, nil
		}
		time.Sleep(trialPollInterval)
	}
}

func itemsWith(report *blixardv1.TrialReport, result blixardv1.TrialResult) (items []*blixardv1.TrialItem) {
	for _, item := range report.GetItems() {
		if item.Result == result {
			items = append(items, item)
		}
	}
	return items
}

func trialResultText(result blixardv1.TrialResult) string {
	if result == blixardv1.TrialResult_TRIAL_RESULT_BACK {
		return "restored"
	}
	return output.KebabCase(result.String(), "TRIAL_RESULT_")
}

// printTrial prints lines and no table, which would cut off the reasons.
func printTrial(w io.Writer, report *blixardv1.TrialReport) {
	fmt.Fprintf(w, "\nResults of the trial restore, begun at %s (cluster %s):\n", output.Date(report.StartTime), output.OneLine(report.OriginClusterId))

	longest := report.DataDuration.AsDuration()
	for _, item := range report.Items {
		line := item.Subject + ": " + item.Message
		if item.Duration != nil {
			line += fmt.Sprintf(" (after %s)", item.Duration.AsDuration().Round(time.Second))
			longest = max(longest, item.Duration.AsDuration())
		}
		fmt.Fprintf(w, "  %-8s %s\n", trialResultText(item.Result), output.OneLine(line))
	}
	for _, change := range report.Changes {
		fmt.Fprintf(w, "Note: %s.\n", output.OneLine(change))
	}

	var volumes, vms int
	for _, item := range itemsWith(report, blixardv1.TrialResult_TRIAL_RESULT_BACK) {
		if strings.HasPrefix(item.Subject, "vm/") {
			vms++
		} else {
			volumes++
		}
	}
	fmt.Fprintf(w, "\n%s and %s came back", output.Count(volumes, "volume"), output.Count(vms, "VM"))
	if longest > 0 {
		fmt.Fprintf(w, " in %s", longest.Round(time.Second))
	}
	if report.DataDuration != nil {
		fmt.Fprintf(w, ". Copying the data took %s", report.DataDuration.AsDuration().Round(time.Second))
	}
	fmt.Fprintln(w, ".")
	fmt.Fprintln(w, "Check the data with 'blixard exec'. To end the trial, run 'blixard node stop' and delete the node's data directory, which has your secrets.")
}
