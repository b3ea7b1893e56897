package cluster

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster/check"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Cmd has the commands of 'blixard cluster' that work from any machine.
type Cmd struct {
	Status statusCmd `cmd:"" help:"Show cluster members and health. Exits with 5 if the node reaches no quorum."`
	Check  check.Cmd `cmd:"" group:"Tests:" help:"Test each host with small VMs, and write a report without secrets."`
	CA     caCmd     `cmd:"" name:"ca" help:"Show or replace the cluster's CA."`
	Pins   pinsCmd   `cmd:"" help:"Show or change the flake inputs of NixOS VMs."`

	SaveState saveStateCmd `cmd:"" help:"Save the specs, users and settings to a file, without disks or images."`

	ReviewAccess reviewAccessCmd `cmd:"" group:"After a disaster:" help:"Let the users, tokens and nodes of a restored backup work again."`
	ConfirmOff   confirmOffCmd   `cmd:"" group:"After a disaster:" help:"Confirm after a restore that each old machine has rejoined or stays off."`
	AcceptDisks  acceptDisksCmd  `cmd:"" group:"After a disaster:" help:"List the disks that were found after a restore, and accept them."`

	Settings settingsCmd `cmd:"" help:"Show or change leases, overcommit and network rules."`

	Rehearse     rehearseCmd     `cmd:"" group:"Tests:" help:"Show what would happen to the VMs if nodes were lost. Changes nothing."`
	VerifyAccess verifyAccessCmd `cmd:"" group:"Tests:" help:"Verify that each node has the present CA, and enforces all revocations."`
}

// AdvertiseFlag is for commands that make the local cluster open a port.
type AdvertiseFlag struct {
	Advertise string `placeholder:"HOST:PORT" help:"Address at which other machines reach this node, unless it already listens (default: its address, port 7946)."`
}

// Values for the arguments of reads and tables.
const (
	freshRead   = false // not from the possibly stale state of one server
	narrowTable = false // without the columns of -o wide
)

// isFromServer reports whether a server has returned a status. Only servers have a revision.
func isFromServer(cluster *blixardv1.Cluster) bool { return cluster.GetRevision() != 0 }

// getCluster returns the brief status, which lists only the servers.
func getCluster(cli *cmdclient.Client) (*blixardv1.Cluster, error) {
	return cli.API.Cluster.GetCluster(cli.Context(), &blixardv1.GetClusterRequest{Brief: true})
}

type statusCmd struct {
	Hash bool `help:"Show a hash of the state, which is the same on all servers at the same revision."`
}

func (c *statusCmd) Run(cli *cmdclient.Client) error {
	cluster, err := cli.API.Cluster.GetCluster(cli.Context(), &blixardv1.GetClusterRequest{Rehearse: true, Hash: c.Hash})
	if err != nil {
		return err
	}

	if err := printCluster(cli, cluster); err != nil {
		return err
	}
	return RequireQuorum(cluster)
}

// RequireQuorum returns an error unless the node that has returned a status is part of a working cluster.
func RequireQuorum(cluster *blixardv1.Cluster) error {
	if cluster.GetId() == "" {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "this node is not in a cluster",
			Next: "follow the steps in the status above",
		}
	}
	if !cluster.GetStatus().GetQuorum() {
		return &failure.Failure{
			Code: failure.ExitNoQuorum,
			What: output.OneLine(cluster.GetStatus().GetNode()) + " is not part of a working cluster",
			Next: "follow the steps in the status above",
		}
	}
	return nil
}

func printCluster(cli *cmdclient.Client, cluster *blixardv1.Cluster) error {
	nodes := cluster.GetStatus().GetNodes()
	if cli.Format.IsTable() {
		printSummary(cli, cluster)
		if len(nodes) == 0 {
			return nil
		}
	}

	if !isFromServer(cluster) { // a host has only the list of servers
		return cli.Print(cluster, serverTable(nodes))
	}
	return cli.Print(cluster, nodeTable(nodes...))
}

// printSummary prints the lines of a status above its table of nodes.
func printSummary(cli *cmdclient.Client, cluster *blixardv1.Cluster) {
	status := cluster.GetStatus()
	fmt.Fprintf(cli.Out, "Cluster:  %s\n", cmp.Or(cluster.GetId(), "none"))
	fmt.Fprintf(cli.Out, "Asked:    %s (%s)\n", cmp.Or(status.GetNode(), "?"), status.GetVersion())
	fmt.Fprintf(cli.Out, "Leader:   %s", cmp.Or(status.GetLeader(), "none known"))

	if isFromServer(cluster) {
		fmt.Fprintf(cli.Out, "\nRevision: %d of %d", cluster.GetRevision(), status.GetCommittedRevision())
	}
	if status.GetStateHash() != "" {
		fmt.Fprintf(cli.Out, ", state %s", status.StateHash)
	}
	if status.GetCaExpireTime() != nil {
		fmt.Fprintf(cli.Out, "\nExpires:  this node's certificate %s (renews itself), the CA %s",
			output.Date(status.CertificateExpireTime), output.Date(status.CaExpireTime))
	}

	message := output.OneLine(status.GetMessage())
	if isFromServer(cluster) && !status.GetQuorum() { // the advice in an outage has many sentences
		message = strings.ReplaceAll(message, ". ", ".\n")
	}
	fmt.Fprintf(cli.Out, "\n%s\n", message)
	if status.GetRehearsal() != "" {
		fmt.Fprintln(cli.Out, output.OneLine(status.Rehearsal))
	}
	if status.GetBackups() != "" {
		fmt.Fprintln(cli.Out, output.OneLine(status.Backups))
		PrintAlerts(cli.Out, status.BackupAlerts)
	}
	fmt.Fprintln(cli.Out, openEvictions(cli, cluster))
}

// serverTable lists servers with the few fields that a host stores about them.
func serverTable(nodes []*blixardv1.Node) output.Table {
	t := output.Table{Head: []string{"NAME", "SERVER", "ADDRESS"}, Wide: []string{"UID"}}
	for _, n := range nodes {
		t.AddRow(n.GetName(), n.GetName(), serverText(n), n.GetStatus().GetAddress(), n.GetUid())
	}
	return t
}
