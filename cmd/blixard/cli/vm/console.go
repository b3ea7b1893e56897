package vm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/term"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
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

func (c *consoleCmd) Run(s *session.Session) error {
	ctx, cancel := context.WithCancel(s.CommandContext())
	defer cancel()
	inputErr := make(chan error, 1)
	restore := func() {}
	defer func() { restore() }()
	begin := sync.OnceValue(func() error {
		if c.ReadOnly {
			return nil
		}
		f, ok := s.In.(*os.File)
		keyboard := ok && output.IsTerminal(f)
		if keyboard {
			fmt.Fprintf(s.Err, "The console of %s. %s leaves it.\n", c.Name, consoleEscapeName)
			old, err := term.MakeRaw(int(f.Fd()))
			if err != nil {
				return err
			}
			restore = func() { _ = term.Restore(int(f.Fd()), old) }
		}
		go func() {
			inputErr <- forwardConsoleInput(ctx, s, c.Name, s.In, keyboard)
			cancel()
		}()
		return nil
	})
	out := output.FilterEscapes(s.Out, output.ScreenEscapes)
	err := s.FollowLogs(ctx, &blixardv1.StreamVMLogsRequest{Name: c.Name, TailBytes: uint64(c.Tail)}, func(m *blixardv1.StreamVMLogsResponse) error {
		if err := begin(); err != nil { // a server has answered
			return err
		}
		_, err := out.Write(m.Data)
		return err
	})
	select {
	case err := <-inputErr:
		return err
	default:
	}
	if s.CommandContext().Err() != nil {
		return errors.Join(s.CommandContext().Err(), err)
	}
	return err
}

// forwardConsoleInput sends input to a console until EOF or consoleEscape. If the input is a
// keyboard, a failed write (as during a migration) is only printed, and the user can type again.
func forwardConsoleInput(ctx context.Context, s *session.Session, name string, in io.Reader, keyboard bool) error {
	buf := make([]byte, 4096)
	for {
		n, err := in.Read(buf)
		data := buf[:n]
		escaped := false
		if i := bytes.IndexByte(data, consoleEscape); i >= 0 {
			data = data[:i]
			escaped = true
		}
		if len(data) > 0 {
			callCtx, cancel := context.WithTimeout(ctx, s.Flags.TimeLimit())
			_, werr := s.API.Guest.WriteVMConsole(callCtx, &blixardv1.WriteVMConsoleRequest{Name: name, Data: data})
			cancel()
			if werr != nil && keyboard && ctx.Err() == nil {
				fmt.Fprintf(s.Err, "\r\nNot typed: %s\r\n", output.OneLine(failure.AsFailure(werr).What))
			} else if werr != nil {
				return werr
			}
		}
		switch {
		case escaped || err == io.EOF:
			return nil
		case err != nil:
			return err
		}
	}
}
