package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type acceptDisksCmd struct {
	Names []string `arg:"" optional:"" help:"Volumes, or VM/DISK, that continue with their newest disk (default: only list them)."`
	All   bool     `help:"Accept the newest disk of each volume for which one was found."`
	From  string   `placeholder:"NODE" help:"Accept the disks on this host, instead of the newest ones." predictor:"node"`
	Empty []string `placeholder:"NAME" help:"Let this volume, or VM/DISK, begin again without its data."`
}

func (c *acceptDisksCmd) Run(cli *cmdclient.Client) error {
	namesVolumes := len(c.Names) > 0 && !c.All
	if c.From != "" && !namesVolumes {
		return failure.Usagef("--from needs the names of volumes, and does not work with --all")
	}
	restore, err := awaitReports(cli)
	if err != nil {
		return err
	}

	hasChoices := c.All || len(c.Names) > 0 || len(c.Empty) > 0
	if hasChoices {
		if err := c.accept(cli, restore.WaitingVolumes); err != nil {
			return err
		}
		restore, err = GetRestore(cli)
		if err != nil {
			return err
		}
	}
	if len(restore.WaitingVolumes) == 0 {
		return printProgress(cli)
	}

	if err := cli.Print(restore, waitingTable(restore.WaitingVolumes)); err != nil {
		return err
	}

	hasDisk := func(volume *blixardv1.WaitingVolume) bool { return newestDisk(volume, anyHost) != nil }
	switch {
	case !restore.Confirmed:
		fmt.Fprintln(cli.Err, "These volumes wait for 'blixard cluster confirm-off'.")
	case slices.ContainsFunc(restore.WaitingVolumes, hasDisk):
		fmt.Fprintln(cli.Err, "These volumes wait. 'blixard cluster accept-disks --all' accepts the newest disks; names accept only some. "+
			"'blixard cluster accept-disks --empty NAME' lets one begin without its data.")
	default:
		fmt.Fprintln(cli.Err, "No complete disk of these volumes was found: they were never used, or their hosts are missing. "+
			"'blixard cluster accept-disks --empty NAME' lets one begin without its data.")
	}
	return nil
}

// askAboutDisks shows the volumes that wait, and takes one choice.
func askAboutDisks(cli *cmdclient.Client) error {
	restore, err := awaitReports(cli)
	if err != nil {
		return err
	}
	if len(restore.WaitingVolumes) == 0 {
		return nil
	}

	fmt.Fprint(cli.Err, "\nStep 4 of 4: choose the data of the volumes\n")
	if err := waitingTable(restore.WaitingVolumes).Print(cli.Err, narrowTable); err != nil {
		return err
	}

	words, err := ask(cli, "Type 'all' or 'accept VOLUME...' to use the newest disks that were found, and lose any later writes on missing machines.\n"+
		"Type 'empty VOLUME...' to give up all data, Enter to update the list, or 'quit' to continue later.")
	if err != nil {
		return err
	}

	var c acceptDisksCmd
	switch {
	case len(words) == 0:
		return nil
	case isAnswer(words, "all"):
		c.All = true
	case words[0] == "accept":
		c.Names = words[1:]
	case words[0] == "empty":
		c.Empty = words[1:]
	default:
		return errUnknownAnswer
	}
	return c.accept(cli, restore.WaitingVolumes)
}

// awaitReports returns the progress when each host that has rejoined has listed its disks, which may be the newest.
func awaitReports(cli *cmdclient.Client) (*blixardv1.Restore, error) {
	get := func() (*blixardv1.Restore, error) { return GetRestore(cli) }
	restore, err := get()
	if err != nil {
		return nil, err
	}
	if len(restore.ReportingHosts) == 0 || !cli.Flags.Wait {
		return restore, nil
	}

	hasAllReports := func(r *blixardv1.Restore) (string, bool, error) {
		return "waiting for the reports of " + strings.Join(r.ReportingHosts, ", "), len(r.ReportingHosts) == 0, nil
	}
	const next = "check the daemons of these hosts, or switch them off and run 'blixard node remove --lost NAME'; " +
		"'blixard cluster accept-disks --no-wait' continues without their disks"
	return cmdclient.NewWait("search for disks", next, get, hasAllReports).Await(cli)
}

// accept sends the choices, which name the files that the user has seen.
func (c *acceptDisksCmd) accept(cli *cmdclient.Client, waiting []*blixardv1.WaitingVolume) error {
	choices, lines, err := c.choose(waiting)
	if err != nil {
		return err
	}
	if len(choices) == 0 {
		return nil
	}

	fmt.Fprintln(cli.Err, strings.Join(lines, "\n"))
	if err := cli.Confirm("Continue with these? Other disks of these volumes become orphaned."); err != nil {
		return err
	}
	return cli.RunChange(func(id string) error {
		_, err := cli.API.Cluster.AcceptDisks(cli.Context(), &blixardv1.AcceptDisksRequest{RequestId: id, Choices: choices})
		return err
	})
}

// choose returns the choices for the arguments, and a line about each.
func (c *acceptDisksCmd) choose(waiting []*blixardv1.WaitingVolume) (choices []*blixardv1.DiskChoice, lines []string, err error) {
	const list = "'blixard cluster accept-disks' lists the volumes that wait"
	names := cmdclient.Names(waiting)
	for _, name := range slices.Concat(c.Names, c.Empty) {
		if !slices.Contains(names, name) {
			return nil, nil, &failure.Failure{Code: failure.ExitNotFound, What: name + " does not wait for a disk", Next: list}
		}
	}

	for _, volume := range waiting {
		isNamed := slices.Contains(c.Names, volume.Name)
		isEmptied := slices.Contains(c.Empty, volume.Name)
		disk := newestDisk(volume, c.From)

		switch {
		case isNamed && isEmptied:
			return nil, nil, failure.Usagef("%s can't both keep its disk and be empty", volume.Name)
		case isEmptied:
			choices = append(choices, &blixardv1.DiskChoice{Name: volume.Name, Empty: true})
			lines = append(lines, volume.Name+": empty, without its data")
		case disk != nil && (isNamed || c.All):
			choices = append(choices, &blixardv1.DiskChoice{Name: volume.Name, DiskId: disk.Id})
			lines = append(lines, volume.Name+": the disk on "+describeDisk(disk))
		case isNamed && c.From != "":
			return nil, nil, &failure.Failure{Code: failure.ExitConflict, What: c.From + " has no complete disk of " + volume.Name, Next: list}
		case isNamed:
			return nil, nil, &failure.Failure{
				Code: failure.ExitConflict,
				What: "no complete disk of " + volume.Name + " was found",
				Next: "let its host rejoin, use its backup with 'blixard cluster restore SHEET', " +
					"or give up its data with 'blixard cluster accept-disks --empty " + volume.Name + "'",
			}
		}
	}
	return choices, lines, nil
}

// anyHost is the name that makes newestDisk search all hosts.
const anyHost = ""

// newestDisk returns the newest complete disk on a host, or on anyHost. The result may be nil.
func newestDisk(volume *blixardv1.WaitingVolume, node string) *blixardv1.FoundDisk {
	for _, disk := range volume.Found {
		isOnHost := node == anyHost || disk.Node == node
		if isOnHost && !disk.Incomplete {
			return disk
		}
	}
	return nil
}

func describeDisk(disk *blixardv1.FoundDisk) string {
	if disk.Incomplete {
		return disk.Node + " (incomplete)"
	}
	return disk.Node + " (age " + cmp.Or(output.Age(disk.WriteTime), "unknown") + ")"
}

func waitingTable(waiting []*blixardv1.WaitingVolume) output.Table {
	table := output.Table{Head: []string{"VOLUME", "NEWEST FOUND ON", "LAST WRITE", "OTHER DISKS", "WHY IT NEEDS YOUR CHOICE"}}
	for _, volume := range waiting {
		newest := newestDisk(volume, anyHost)
		var others []string
		for _, disk := range volume.Found {
			if disk != newest {
				others = append(others, describeDisk(disk))
			}
		}

		lastWrite := "-"
		if age := output.Age(newest.GetWriteTime()); age != "" {
			lastWrite = age + " ago"
		}
		table.AddRow(volume.Name,
			volume.Name,
			cmp.Or(newest.GetNode(), "none found"),
			lastWrite,
			cmp.Or(strings.Join(others, ", "), "-"),
			volume.Message,
		)
	}
	return table
}
