package vm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// A console consists of the VM's log as output and WriteVMConsole as input. Any number of clients
// can share both.

// consoleEscape leaves a console, as it does in telnet and virsh.
const (
	consoleEscape     = 0x1d
	consoleEscapeName = "Ctrl-]"
)

type consoleCmd struct {
	Name     string         `arg:"" help:"Name of the VM." predictor:"vm"`
	ReadOnly bool           `short:"r" help:"Do not send any input."`
	Tail     specfile.Bytes `default:"4KiB" placeholder:"SIZE" help:"Amount of earlier output to show first (default 4KiB)."`
}

func (c *consoleCmd) Run(cli *cmdclient.Client) error {
	ctx, cancel := context.WithCancel(cli.CommandContext())
	defer cancel()

	input := consoleInput{client: cli, vm: c.Name, ended: make(chan error, 1)}
	defer input.restoreTerminal()
	needsInput := !c.ReadOnly

	out := output.FilterEscapes(cli.Out, output.ScreenEscapes)
	request := &blixardv1.StreamVMLogsRequest{Name: c.Name, TailBytes: uint64(c.Tail)}
	err := cli.FollowLogs(ctx, request, func(chunk *blixardv1.StreamVMLogsResponse) error {
		if needsInput { // only now, because a server has answered
			if err := input.start(ctx, cancel); err != nil {
				return err
			}
			needsInput = false
		}
		_, err := out.Write(chunk.Data)
		return err
	})

	// If the input has ended, it has canceled the stream.
	select {
	case err := <-input.ended:
		return err
	default:
	}
	if interrupted := cli.CommandContext().Err(); interrupted != nil {
		return errors.Join(interrupted, err)
	}
	return err
}

// consoleInput sends standard input to the console of a VM.
type consoleInput struct {
	client *cmdclient.Client
	vm     string
	ended  chan error // gets the result of forward

	// If the input is a terminal, start sets these.
	keyboard *os.File
	oldState *term.State
}

// start forwards the input in the background, and calls cancel at its end.
func (in *consoleInput) start(ctx context.Context, cancel context.CancelFunc) error {
	if f, ok := in.client.In.(*os.File); ok && output.IsTerminal(f) {
		fmt.Fprintf(in.client.Err, "The console of %s. %s leaves it.\n", in.vm, consoleEscapeName)
		oldState, err := term.MakeRaw(int(f.Fd()))
		if err != nil {
			return fmt.Errorf("put the terminal into raw mode: %w", err)
		}
		in.keyboard = f
		in.oldState = oldState
	}

	go func() {
		in.ended <- in.forward(ctx)
		cancel()
	}()
	return nil
}

func (in *consoleInput) restoreTerminal() {
	if in.keyboard != nil {
		_ = term.Restore(int(in.keyboard.Fd()), in.oldState) // the terminal may be gone
	}
}

// forward sends the input until EOF or consoleEscape.
func (in *consoleInput) forward(ctx context.Context) error {
	// The empty write records the audit event. The first input reports any error, and a viewer may watch without one.
	_, _ = in.client.API.Guest.WriteVMConsole(ctx, &blixardv1.WriteVMConsoleRequest{Name: in.vm})

	buf := make([]byte, 4096)
	for {
		n, readErr := in.client.In.Read(buf)
		data, _, escaped := bytes.Cut(buf[:n], []byte{consoleEscape})
		if len(data) > 0 {
			if err := in.send(ctx, data); err != nil {
				return err
			}
		}

		if escaped || readErr == io.EOF {
			return nil
		}
		if readErr != nil {
			return readErr
		}
	}
}

// send writes to the console. If the input is a keyboard, a failed write (as during a migration) is
// only printed, and the user can type again.
func (in *consoleInput) send(ctx context.Context, data []byte) error {
	cli := in.client
	callCtx, cancel := context.WithTimeout(ctx, cli.Flags.TimeLimit())
	defer cancel()

	_, err := cli.API.Guest.WriteVMConsole(callCtx, &blixardv1.WriteVMConsoleRequest{Name: in.vm, Data: data})
	canTypeAgain := in.keyboard != nil && ctx.Err() == nil
	if err != nil && canTypeAgain {
		fmt.Fprintf(cli.Err, "\r\nNot typed: %s\r\n", output.OneLine(failure.AsFailure(err).What))
		return nil
	}
	return err
}
