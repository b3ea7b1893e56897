package cluster

import (
	"cmp"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
)

type nodePromoteCmd struct {
	Name string `arg:"" help:"Name of the node." predictor:"node"`
}

func (c *nodePromoteCmd) Run(cli *cmdclient.Client) error {
	node, err := getNode(cli, c.Name)
	if err != nil {
		return err
	}
	if !node.GetStatus().GetServer() {
		question := fmt.Sprintf("Make %s a server? A server has the keys and secrets of the cluster, and stays a server until it is removed.", c.Name)
		if err := cli.Confirm(question); err != nil {
			return err
		}
	}

	return changeVote(cli, promotion, func(id string) (*blixardv1.Node, error) {
		return cli.API.Node.PromoteNode(cli.Context(), &blixardv1.PromoteNodeRequest{RequestId: id, Name: c.Name, Uid: node.GetUid()})
	})
}

type nodeDemoteCmd struct {
	Name string `arg:"" help:"Name of the server." predictor:"node"`
}

func (c *nodeDemoteCmd) Run(cli *cmdclient.Client) error {
	err := changeVote(cli, demotion, func(id string) (*blixardv1.Node, error) {
		return cli.API.Node.DemoteNode(cli.Context(), &blixardv1.DemoteNodeRequest{RequestId: id, Name: c.Name})
	})
	if err != nil {
		return err
	}

	if cli.Format.IsTable() {
		fmt.Fprintf(cli.Err, "%s still has the keys of the cluster. If you don't trust it: blixard node remove --evict %[1]s\n", c.Name)
	}
	return nil
}

// A voteChange is a promotion or a demotion. Its value is the verb for messages.
type voteChange string

const (
	promotion voteChange = "promote"
	demotion  voteChange = "demote"
)

// isDone reports whether a node votes, or no longer votes, as the change requires.
func (c voteChange) isDone(node *blixardv1.Node) bool {
	if c == promotion {
		return node.GetStatus().GetVoter()
	}
	return !node.GetStatus().GetVoter()
}

// isReversed reports whether the spec of a node asks for the opposite change.
func (c voteChange) isReversed(node *blixardv1.Node) bool {
	if c == promotion {
		return node.GetSpec().GetDemoted()
	}
	return !node.GetSpec().GetDemoted()
}

// changeVote requests a promotion or demotion, waits for it, and prints the node and what the cluster now survives.
func changeVote(cli *cmdclient.Client, change voteChange, request func(id string) (*blixardv1.Node, error)) error {
	return cli.RunChange(func(id string) error {
		node, err := request(id)
		if err != nil {
			return err
		}
		if cli.Flags.Wait {
			node, err = awaitVote(cli, node, change)
			if err != nil {
				return err
			}
		}

		// The note is optional, and would be wrong from a server that has not seen the change.
		table := nodeTable(node)
		cluster, err := getCluster(cli)
		hasSeenChange := err == nil && cluster.GetRevision() >= node.GetRevision()
		if cli.Flags.Wait && hasSeenChange {
			table.Notes = append(table.Notes, output.OneLine(cluster.GetStatus().GetMessage()))
		}
		return cli.Print(node, table)
	})
}

// awaitVote returns a node once it votes, or once it no longer does.
func awaitVote(cli *cmdclient.Client, node *blixardv1.Node, change voteChange) (*blixardv1.Node, error) {
	action := fmt.Sprintf("%s %s", change, node.GetName())
	superseded := &failure.Failure{
		Code: failure.ExitConflict,
		What: action + ": not done",
		Why:  "another request has changed or removed the node",
		Next: "blixard events",
	}

	progress := cli.NewProgress()
	defer progress.Clear()
	start := time.Now()
	for {
		current, err := pollNode(cli, node.GetName())
		switch {
		case connect.CodeOf(err) == connect.CodeNotFound:
			return nil, superseded
		case err != nil:
		// Calls fail while the leader changes, and while a promoted host restarts its node.
		case current.GetUid() != node.GetUid() || change.isReversed(current):
			return nil, superseded
		case change.isDone(current):
			return current, nil
		default:
			node = current
		}

		why := cmp.Or(node.GetStatus().GetVoteMessage(), "a majority of the servers must agree")
		progress.Set("%s (%ds)", why, secondsSince(start))
		if !ctxtime.Sleep(cli.Context(), pollInterval) {
			return nil, unfinishedChange(cli, action, why)
		}
	}
}

// printStandbyNote explains an invitation for a standby server. asked is the role that the user has chosen.
func printStandbyNote(cli *cmdclient.Client, asked blixardv1.NodeRole) {
	subject := "The machine"
	if asked != blixardv1.NodeRole_NODE_ROLE_STANDBY {
		subject = "A voter is lost, so the machine"
	}

	absence := "too long"
	if settings, err := getSettings(cli); err == nil {
		absence = settings.GetServerAbsence().AsDuration().String()
	}

	fmt.Fprintf(cli.Err, "%s joins as a server without a vote. It votes when a voter is removed, or has been absent for %s.\n"+
		"A server has the keys of the cluster. To add only a host: blixard node invite --role host\n", subject, absence)
}
