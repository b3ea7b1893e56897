package cluster

import (
	"cmp"
	"fmt"
	"io"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type confirmOffCmd struct {
	NoOtherMachines bool `help:"Also confirm that no machine joined after the backup, or that all of those have rejoined."`
}

func (c *confirmOffCmd) Run(cli *cmdclient.Client) error {
	restore, err := GetRestore(cli)
	if err != nil {
		return err
	}
	if restore.Confirmed {
		fmt.Fprintln(cli.Err, "The old machines were confirmed already, and nothing was changed.")
		return printProgress(cli)
	}
	if err := checkNoneResponds(cli); err != nil {
		return err
	}

	printOldMachines(cli.Err, restore)
	if !cli.CanConfirm() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "confirm-off needs a confirmation",
			Why:  "the cluster cannot check these machines",
			Next: "check them, and repeat the command with -y",
		}
	}
	if err := cli.Confirm("Are these machines off?"); err != nil {
		return err
	}

	if err := confirmOldOff(cli, restore, c.NoOtherMachines); err != nil {
		return err
	}
	return printProgress(cli)
}

// askAboutMachines shows the machines that have not rejoined, and takes the confirmation that they are off.
func askAboutMachines(cli *cmdclient.Client, restore *blixardv1.Restore) error {
	fmt.Fprint(cli.Err, "\nStep 3 of 4: rejoin the old machines, or switch them off\n")
	if err := printRejoin(cli, cli.Err); err != nil {
		return err
	}
	printOldMachines(cli.Err, restore)

	words, err := ask(cli, "Press Enter to update the list. Type 'off' if each machine that is still listed is off, or 'quit' to continue later.")
	if err != nil {
		return err
	}
	if len(words) == 0 {
		return nil
	}
	if !isAnswer(words, "off") {
		return errUnknownAnswer
	}
	if err := checkNoneResponds(cli); err != nil {
		return err
	}

	words, err = ask(cli, "Is a machine missing from the list, because it joined after the backup? It could have the newest data.\n"+
		"Type 'none' if none is missing, or 'maybe' to confirm the disk of each volume yourself.")
	if err != nil {
		return err
	}
	noOtherMachines := isAnswer(words, "none")
	if !noOtherMachines && !isAnswer(words, "maybe") {
		return errUnknownAnswer
	}
	return confirmOldOff(cli, restore, noOtherMachines)
}

// printRejoin prints how the machines of the old cluster return.
func printRejoin(cli *cmdclient.Client, w io.Writer) error {
	cluster, err := getCluster(cli)
	if err != nil {
		return err
	}

	address := ""
	for _, server := range cluster.GetStatus().GetNodes() {
		if server.Name == cluster.Status.Leader {
			address = server.GetStatus().GetAddress()
		}
	}
	fmt.Fprintf(w, "Run this on each surviving machine that ran VMs before the backup. It shuts those VMs down, and keeps their disks:\n"+
		"  blixard cluster rejoin %s\n"+
		"That needs a running daemon. If you have stopped it, start it first, on one old server at a time.\n"+
		"Any other surviving machine does the same with an invitation:\n  blixard node invite\n", advice.Word(cmp.Or(address, "ADDRESS")))
	return nil
}

func printOldMachines(w io.Writer, r *blixardv1.Restore) {
	fmt.Fprintln(w, "Unless they rejoin, these machines must be off, and must not start their old daemon again:")
	for _, machine := range r.OldMachines {
		note := ""
		if !machine.Member { // another machine, even this one, may have its name now
			note = ": the machine that was removed under this name"
		}
		fmt.Fprintf(w, "  %s (%s)%s\n", machine.Name, cmp.Or(output.OneLine(machine.Address), "no address"), note)
	}
	fmt.Fprint(w, "  each machine that joined after the backup, and has not rejoined\n"+
		"A stopped daemon is not enough, because its VMs continue. Such a VM would run twice.\n")
}

func checkNoneResponds(cli *cmdclient.Client) error {
	_, err := cli.API.Cluster.ConfirmClusterOff(cli.Context(), &blixardv1.ConfirmClusterOffRequest{ValidateOnly: true})
	return err
}

// confirmOldOff confirms the machines that the user has seen.
func confirmOldOff(cli *cmdclient.Client, shown *blixardv1.Restore, noOtherMachines bool) error {
	request := &blixardv1.ConfirmClusterOffRequest{NoOtherMachines: noOtherMachines}
	for _, machine := range shown.OldMachines {
		request.NodeUids = append(request.NodeUids, machine.Uid)
	}

	return cli.RunChange(func(id string) error {
		request.RequestId = id
		_, err := cli.API.Cluster.ConfirmClusterOff(cli.Context(), request)
		return err
	})
}
