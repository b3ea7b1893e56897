package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/blixard/blixard/vmm/guest/abi"
)

// Spawn starts a program without input and output. The program continues when ctx ends.
func (c *Client) Spawn(ctx context.Context, command Command) (Exit, error) {
	r, err := c.call(ctx, request{Op: opSpawn, Command: command}, Output{})
	return r.Exit, err
}

// SignalMain sends a signal such as SIGHUP to the main program, as soon as that has started.
func (c *Client) SignalMain(ctx context.Context, name string) error {
	_, err := c.call(ctx, request{Op: opSignal, Signal: name}, Output{})
	return err
}

// StopMain asks the main program to end, and has it killed after a time. StopMain does not wait for the end.
func (c *Client) StopMain(ctx context.Context, grace time.Duration) error {
	_, err := c.call(ctx, request{Op: opStop, GraceMS: grace.Milliseconds()}, Output{})
	return err
}

func (s *Server) spawnCommand(c Command) Exit {
	p, exit := s.startCommand(c)
	if p != nil {
		if !p.terminal {
			p.stdin.Close()
		}
		go p.wait(io.Discard, io.Discard)
	}
	return exit
}

func (m *Main) signal(ctx context.Context, name string) error {
	signal := abi.ParseSignal(name)
	if signal == 0 {
		return fmt.Errorf("%.40q is not a signal", name)
	}
	select {
	case <-m.started:
		return m.process.cmd.Process.Signal(signal)
	case <-m.ended:
		return errors.New("the program has ended")
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
