package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// pollInterval is the pause between two polls during a change of the servers.
const pollInterval = 100 * time.Millisecond

// wasInterrupted reports whether the user has ended a wait, as opposed to its timeout.
func wasInterrupted(cli *cmdclient.Client) bool {
	return errors.Is(cli.Context().Err(), context.Canceled)
}

// pollNode is getNode with a short time limit, so that one call without an answer does not use up a whole wait.
func pollNode(cli *cmdclient.Client, name string) (*blixardv1.Node, error) {
	ctx, cancel := context.WithTimeout(cli.Context(), 2*time.Second)
	defer cancel()
	return cli.API.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: name})
}

// unfinishedChange returns the failure of a wait that has ended before a change of the servers, such as "remove n2".
func unfinishedChange(cli *cmdclient.Client, change, why string) error {
	f := &failure.Failure{
		Code: failure.ExitTimeout,
		What: fmt.Sprintf("%s: not done within %s; the cluster continues", change, cli.TimeLimit()),
		Why:  why,
		Next: "blixard cluster status",
	}
	if wasInterrupted(cli) {
		f.Code = failure.ExitInterrupted
		f.What = change + ": interrupted; the cluster continues"
	}
	return f
}

// secondsSince returns the whole seconds that a progress line shows.
func secondsSince(start time.Time) int { return int(time.Since(start).Seconds()) }
