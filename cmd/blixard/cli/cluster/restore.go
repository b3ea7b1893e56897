package cluster

import (
	"fmt"
	"io"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The cluster stores which steps of a restore are done, so the dialogue has no state of its own. Each step
// is in a file with its command for scripts: restore_access.go, restore_machines.go and restore_disks.go.

// GetRestore returns the progress of the cluster's newest restore.
func GetRestore(cli *cmdclient.Client) (*blixardv1.Restore, error) {
	return cli.API.Cluster.GetRestore(cli.Context(), &blixardv1.GetRestoreRequest{})
}

// IsComplete reports whether no step of a restore remains.
func IsComplete(r *blixardv1.Restore) bool { return !needsUser(r) && len(r.UnpopulatedVolumes) == 0 }

func needsUser(r *blixardv1.Restore) bool {
	return !r.Reviewed || !r.Confirmed || len(r.WaitingVolumes) > 0
}

// ContinueRestore leads the user through the remaining steps of a restore. Without a user, it only prints their
// commands: each step states a fact that Blixard can't check, so -y takes none of them.
func ContinueRestore(cli *cmdclient.Client) error {
	restore, err := GetRestore(cli)
	if err != nil {
		return err
	}
	if restore.Trial != nil && restore.Reviewed && restore.Confirmed {
		return awaitTrial(cli)
	}
	if cli.Yes || !cli.IsInteractive() {
		return printProgress(cli)
	}

	for {
		restore, err := GetRestore(cli)
		if err != nil {
			return err
		}

		switch {
		case !restore.Reviewed:
			err = askAboutAccess(cli)
		case !restore.Confirmed:
			err = askAboutMachines(cli, restore)
		case len(restore.WaitingVolumes) > 0:
			err = askAboutDisks(cli)
		default:
			return printProgress(cli)
		}

		if err == errPaused || cli.CommandContext().Err() != nil {
			return errPaused
		}
		if err == nil {
			continue
		}

		// The user may have mistyped a name, or may switch a machine off.
		cli.PrintError(err, "")
		if _, err := ask(cli, "Press Enter to repeat this step."); err != nil {
			return err
		}
	}
}

// errPaused means that the user has left the dialogue.
var errPaused = &failure.Failure{
	Code: failure.ExitError,
	What: "the restore is not complete",
	Next: "'blixard cluster restore' continues it",
}

// ask returns the words of an answer, or errPaused if the user leaves the dialogue.
func ask(cli *cmdclient.Client, question string) ([]string, error) {
	words, err := cli.Ask(question + "\n> ")
	if err != nil || isAnswer(words, "quit") {
		return nil, errPaused
	}
	return words, nil
}

func isAnswer(words []string, answer string) bool { return slices.Equal(words, []string{answer}) }

var errUnknownAnswer = &failure.Failure{
	Code: failure.ExitUsage,
	What: "that is not one of the answers",
	Next: "'quit' leaves the dialogue",
}

// printProgress prints the commands for the remaining steps of a restore.
func printProgress(cli *cmdclient.Client) error {
	restore, err := getRestoreWithMisfits(cli)
	if err != nil {
		return err
	}
	if cli.Format.IsData() {
		return cli.PrintData(restore)
	}

	defer printMisfits(cli.Out, restore)
	if IsComplete(restore) {
		fmt.Fprintln(cli.Out, "The restore is complete. 'blixard vm list' shows the VMs. Take a new backup, unless 'blixard backup status' shows one.")
		printRemovals(cli.Out, restore)
		return nil
	}

	if len(restore.UnpopulatedVolumes) > 0 {
		printUnpopulated(cli.Out, restore.UnpopulatedVolumes)
	}
	if !needsUser(restore) {
		return nil
	}

	fmt.Fprintln(cli.Out, "These steps remain. In a terminal on the restored server, 'blixard cluster restore' leads through them.")
	if !restore.Reviewed {
		fmt.Fprint(cli.Out, "Review the users, tokens and nodes, which have no access until then:\n  blixard --context local cluster review-access\n")
	}
	if !restore.Confirmed {
		if err := printRejoin(cli, cli.Out); err != nil {
			return err
		}
		fmt.Fprint(cli.Out, "Confirm that all other old machines are off. No VM of the backup starts earlier:\n  blixard cluster confirm-off\n")
	}
	if len(restore.WaitingVolumes) > 0 {
		fmt.Fprint(cli.Out, "Choose the data of the volumes that still wait:\n  blixard cluster accept-disks\n")
	}
	return nil
}

func printRemovals(w io.Writer, r *blixardv1.Restore) {
	for _, machine := range r.OldMachines {
		if machine.Member {
			fmt.Fprintf(w, "If %s will not return: blixard node remove --lost %[1]s\n", advice.Word(machine.Name))
		}
	}
}
