package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Commands that follow the cluster print each change as it arrives, in fixed-width columns or as one
// JSON document per line.

// errShown ends a watch without --follow after the existing events.
var errShown = errors.New("all is shown")

// EventsCmd is 'blixard events'.
type EventsCmd struct {
	Follow bool   `short:"f" help:"Show new events as they occur."`
	VM     string `name:"vm" placeholder:"NAME" help:"Only events of this VM." predictor:"vm"`
	Node   string `placeholder:"NAME" help:"Only events of this node and its VMs." predictor:"node"`
	Since  string `placeholder:"TIME" help:"Only events after this revision, or of this last period, such as 1h (default: all that are kept)."`
}

func (c *EventsCmd) Run(cli *cmdclient.Client) error {
	revision, fromNanos, err := c.parseSince(time.Now())
	if err != nil {
		return err
	}
	watch, err := cmdclient.NewWatch(cli)
	if err != nil {
		return err
	}
	ctx := watch.Context()
	if c.Follow {
		ctx = cli.CommandContext()
	}

	shown := 0
	printEvents := func(step *blixardv1.WatchResponse, since uint64) error {
		for _, event := range step.Events {
			if event.GetTime().AsTime().UnixNano() < fromNanos || event.Revision <= since {
				continue
			}
			if err := watch.PrintLine(event, eventLine(event)); err != nil {
				return err
			}
			shown++
		}
		if !c.Follow {
			return errShown
		}
		return nil
	}

	request := &blixardv1.WatchRequest{
		Kinds:    []blixardv1.Kind{blixardv1.Kind_KIND_EVENT},
		Name:     c.VM,
		Node:     c.Node,
		Revision: revision,
	}
	if err := watch.FollowChanges(ctx, request, printEvents); !errors.Is(err, errShown) {
		return err
	}

	if shown == 0 && c.VM != "" {
		return explainNoEvents(watch, c.VM)
	}
	return nil
}

// parseSince returns the revision and the time (in Unix nanoseconds) after which events are
// shown: --since is a revision or a period.
func (c *EventsCmd) parseSince(now time.Time) (revision uint64, from int64, err error) {
	if c.Since == "" {
		return 0, 0, nil
	}
	if revision, err := strconv.ParseUint(c.Since, 10, 64); err == nil {
		return revision, 0, nil
	}

	period, err := time.ParseDuration(c.Since)
	if err != nil || period <= 0 {
		return 0, 0, failure.Usagef("--since %s is neither a revision nor a period: want 4711, 90s or 1h", c.Since)
	}
	return 0, now.Add(-period).UnixNano(), nil
}

// explainNoEvents prints that a VM has no matching events, or returns an error if the VM does not
// exist.
func explainNoEvents(w *cmdclient.Watch, name string) error {
	if _, err := w.GetVM(name); err != nil {
		return err
	}
	fmt.Fprintf(w.Err, "No such events of %s are stored.\n", name)
	return nil
}

func eventLine(event *blixardv1.Event) string {
	subject := cmp.Or(event.GetVm(), event.GetNode())
	if event.GetVm() != "" && event.GetNode() != "" {
		subject = event.GetVm() + " on " + event.GetNode()
	}

	message := event.GetMessage()
	if principal := event.GetPrincipal(); principal != "" {
		message += "  (" + principal + ")"
	}

	when := event.GetTime().AsTime().Local().Format(time.DateTime)
	return fmt.Sprintf("%s  %6d  %-16s  %-20s  %s", when, event.GetRevision(), event.GetType(), subject, message)
}
