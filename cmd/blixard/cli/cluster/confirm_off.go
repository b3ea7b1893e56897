package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/ctxtime"
)

type nodeConfirmOffCmd struct {
	Name string `arg:"" help:"Name of the node." predictor:"node"`
}

func (c *nodeConfirmOffCmd) Run(cli *cmdclient.Client) error {
	if !cli.CanConfirm() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "confirm-off needs a confirmation",
			Why:  "if the machine is not off, VMs that still run there run twice",
			Next: "check the machine; then blixard node confirm-off -y " + c.Name + " confirms it in a script",
		}
	}

	node, err := awaitUnreachable(cli, c.Name, cli.Flags.Wait)
	if err != nil {
		return err
	}
	warnOff(cli.Terminal, c.Name)
	if err := cli.Confirm(fmt.Sprintf("Is the machine of %s off?", c.Name)); err != nil {
		return err
	}

	return cli.RunChange(func(id string) error {
		confirmed, err := cli.API.Node.ConfirmNodeOff(cli.Context(), &blixardv1.ConfirmNodeOffRequest{
			RequestId:        id,
			Name:             c.Name,
			Uid:              node.GetUid(),
			UnreachableSince: node.GetStatus().GetUnreachableSince(),
		})
		if err != nil {
			return err
		}
		return c.reportResult(cli, confirmed)
	})
}

// reportResult prints a node that was confirmed as off, by default once that has taken effect.
func (c *nodeConfirmOffCmd) reportResult(cli *cmdclient.Client, confirmed *blixardv1.Node) error {
	if !cli.Flags.Wait {
		return cli.Print(confirmed, nodeTable(confirmed))
	}

	current, err := awaitOff(cli, confirmed)
	if err != nil {
		return err
	}
	if current == nil && cli.Format.IsTable() {
		fmt.Fprintf(cli.Out, "Node %s is removed\n", c.Name)
		return nil
	}

	node := cmp.Or(current, confirmed)
	return cli.Print(node, nodeTable(node))
}

// awaitOff waits until the leader has acted on the confirmation that a machine is off. Until then a message from the
// machine cancels the confirmation, and awaitOff fails. The result is the node, or nil if it no longer exists.
func awaitOff(cli *cmdclient.Client, confirmed *blixardv1.Node) (*blixardv1.Node, error) {
	const why = "the leader waits until the machine has been silent for three renewals"

	progress := cli.NewProgress()
	defer progress.Clear()
	start := time.Now()
	for {
		current, err := pollOff(cli, confirmed)
		switch {
		case errors.Is(err, errOffCancelled):
			return nil, offCancelled(confirmed.GetName())
		case connect.CodeOf(err) == connect.CodeNotFound: // a lost node is deleted with its last VM
			return nil, nil
		case connect.CodeOf(err) == connect.CodeUnauthenticated:
			return nil, err
		case err != nil:
			// Calls fail while the leader changes.
		case isOffSettled(confirmed, current):
			return current, nil
		}

		progress.Set("%s (%ds)", why, secondsSince(start))
		if !ctxtime.Sleep(cli.Context(), pollInterval) {
			return nil, unfinishedChange(cli, "confirm-off "+confirmed.GetName(), why)
		}
	}
}

var errOffCancelled = errors.New("the confirmation was cancelled")

// pollOff returns the present state of a node that was confirmed as off, or errOffCancelled.
func pollOff(cli *cmdclient.Client, confirmed *blixardv1.Node) (*blixardv1.Node, error) {
	current, err := pollNode(cli, confirmed.GetName())
	if err != nil {
		return nil, err
	}

	// The events are read second, so they include a cancellation that current shows only as a responding host.
	request := &blixardv1.ListEventsRequest{Node: confirmed.GetName(), AfterRevision: confirmed.GetRevision()}
	since, err := cli.API.Event.ListEvents(cli.Context(), request)
	if err != nil {
		return nil, err
	}
	for _, event := range since.GetEvents() {
		if vocab.EventType(event.GetType()) == vocab.EventHostNotOff {
			return nil, errOffCancelled
		}
	}
	return current, nil
}

// isOffSettled reports whether the confirmation for a node has nothing left to wait for.
func isOffSettled(confirmed, current *blixardv1.Node) bool {
	status := current.GetStatus()
	isRetired := !status.GetHost() || current.GetUid() != confirmed.GetUid()
	isFenced := vocab.NodeReasonOf(status) == vocab.NodeMachineOff

	// A machine that has rebooted gets a new epoch right after the fence.
	hasReturned := !proto.Equal(status.GetUnreachableSince(), confirmed.GetStatus().GetUnreachableSince())

	return isRetired || isFenced || hasReturned
}

func offCancelled(name string) error {
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: "the confirmation that the machine of " + name + " is off was cancelled",
		Why:  "a message of the machine has arrived since, so its VMs may still run there; the network may also have delayed an old message",
		Next: "check the machine; if it is off: blixard node confirm-off " + name,
	}
}
