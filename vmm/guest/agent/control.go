package agent

import (
	"context"
	"time"
)

// Spawn starts a program without input and output. The program continues when ctx ends.
func (c *Client) Spawn(ctx context.Context, command Command) (Exit, error) {
	op := opSpawn
	if command.OneOff {
		op = opSpawnOneOff
	}
	r, err := c.call(ctx, request{Op: op, Command: command}, Output{})
	return r.Exit, err
}

// SignalMain sends a signal such as SIGHUP to the main program, as soon as that has started.
func (c *Client) SignalMain(ctx context.Context, name string) error {
	_, err := c.call(ctx, request{Op: opSignal, Signal: name}, Output{})
	return err
}

// StopMain asks the main programs of all containers to end, and has them killed after a time. The guest then powers off.
// StopMain does not wait for the end.
func (c *Client) StopMain(ctx context.Context, grace time.Duration) error {
	_, err := c.call(ctx, request{Op: opStop, GraceMS: grace.Milliseconds()}, Output{})
	return err
}
