package cluster

import (
	"fmt"
	"io"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// getRestoreWithMisfits is GetRestore, but gives a new host some time to report what it has.
func getRestoreWithMisfits(cli *cmdclient.Client) (*blixardv1.Restore, error) {
	const patience = 20 * time.Second

	deadline := time.Now().Add(patience)
	for {
		cli.RenewTimeout(cli.TimeLimit())
		restore, err := GetRestore(cli)
		isPending := restore.GetConfirmed() && restore.MisfitsPending
		if err != nil || !isPending || time.Now().After(deadline) {
			return restore, err
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// printMisfits prints lines and no table, which would cut off the advice.
func printMisfits(w io.Writer, restore *blixardv1.Restore) {
	if restore.Confirmed && restore.MisfitsPending {
		fmt.Fprintln(w, "A host has not reported yet. Later, 'blixard cluster restore' lists what does not fit the new machines.")
	}
	if len(restore.Misfits) == 0 {
		return
	}

	fmt.Fprintln(w, "\nThese parts of the backup don't fit the present machines, or need a check:")
	for _, misfit := range restore.Misfits {
		fmt.Fprintln(w, " ", output.OneLine(misfit.Subject+": "+misfit.Message))
		fmt.Fprintln(w, "    next:", output.OneLine(misfit.Advice))
	}
}
