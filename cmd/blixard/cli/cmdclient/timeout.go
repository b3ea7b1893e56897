package cmdclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"
)

// defaultTimeout is the default of --timeout.
const defaultTimeout = 2 * time.Minute

// BuildTimeout is the default --timeout for a VM that Nix builds: a host's limit for one build, plus
// a margin.
const BuildTimeout = time.Hour + 5*time.Minute

// Context returns the context for calls, which ends with the time limit.
func (cli *Client) Context() context.Context { return cli.ctx }

// CommandContext returns the context for streams, which ends only when the command is interrupted.
func (cli *Client) CommandContext() context.Context { return cli.parent }

// TimeLimit returns the length of the current time limit.
func (cli *Client) TimeLimit() time.Duration { return cli.timeLimit }

// endAfter sets the deadline of the client to d after its start.
func (cli *Client) endAfter(d time.Duration) {
	cli.cancel()
	cli.timeLimit = d
	cli.ctx, cli.cancel = context.WithDeadlineCause(cli.parent, cli.began.Add(d), fmt.Errorf("not done within %s", d))
}

// restartTimeout starts the time limit again.
func (cli *Client) restartTimeout() { cli.RestartTimeout(cli.timeLimit) }

// Deadline returns when the time limit ends.
func (cli *Client) Deadline() time.Time { return cli.began.Add(cli.timeLimit) }

// ExtendTimeout raises the time limit to d, unless the user has set --timeout.
func (cli *Client) ExtendTimeout(d time.Duration) {
	if cli.Flags.Timeout == nil && d > cli.timeLimit {
		cli.endAfter(d)
	}
}

// SuspendTimeout lifts the default time limit during the transfer of an image, which can take any
// time. The limit starts again afterwards.
func (cli *Client) SuspendTimeout() (resume func()) {
	if cli.Flags.Timeout != nil {
		return func() {}
	}
	cli.ctx = cli.parent
	return cli.restartTimeout
}

// RenewTimeout gives the next part of a command its own time, unless --timeout limits the whole.
func (cli *Client) RenewTimeout(d time.Duration) {
	if cli.Flags.Timeout == nil {
		cli.RestartTimeout(d)
	}
}

// RestartTimeout gives the rest of a command its own time, even after --timeout has passed. The steps
// that undo a failed change need that.
func (cli *Client) RestartTimeout(d time.Duration) {
	cli.began = time.Now()
	cli.endAfter(d)
}

// IsTimeUp reports whether err only means that the client has timed out or was canceled. A call can
// notice the deadline shortly before the context does.
func (cli *Client) IsTimeUp(err error) bool {
	if cli.ctx.Err() != nil {
		return true
	}
	if errors.Is(err, context.DeadlineExceeded) || connect.CodeOf(err) == connect.CodeDeadlineExceeded {
		return true
	}

	const margin = 20 * time.Millisecond
	deadline, hasDeadline := cli.ctx.Deadline()
	return hasDeadline && time.Until(deadline) < margin
}
