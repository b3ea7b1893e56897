package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/term"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A console consists of the VM's log as output and WriteVMConsole as input. Any number of clients
// can share both.

// consoleEscape leaves a console, as it does in telnet and virsh.
const (
	consoleEscape     = 0x1d
	consoleEscapeName = "Ctrl-]"
)

func (c *VMConsoleCmd) Run(t *terminal, ctx *runContext, s *session) error {
	both, end := context.WithCancel(ctx)
	defer end()
	typed, restore := make(chan error, 1), func() {}
	defer func() { restore() }()
	begin := sync.OnceValue(func() error {
		if c.ReadOnly {
			return nil
		}
		f, ok := t.in.(*os.File)
		keyboard := ok && isTerminal(f)
		if keyboard {
			fmt.Fprintf(t.err, "The console of %s. %s leaves it.\n", c.Name, consoleEscapeName)
			old, err := term.MakeRaw(int(f.Fd()))
			if err != nil {
				return err
			}
			restore = func() { _ = term.Restore(int(f.Fd()), old) }
		}
		go func() {
			typed <- s.forwardConsoleInput(both, c.Name, t.in, keyboard)
			end()
		}()
		return nil
	})
	out := filterEscapes(t.out, screenEscapes)
	err := s.FollowLogs(both, &blixardv1.StreamVMLogsRequest{Name: c.Name, TailBytes: c.Tail}, func(m *blixardv1.StreamVMLogsResponse) error {
		if err := begin(); err != nil { // a server has answered
			return err
		}
		_, err := out.Write(m.Data)
		return err
	})
	select {
	case err := <-typed:
		return err
	default:
	}
	if ctx.Err() != nil {
		return errors.Join(ctx.Err(), err)
	}
	return err
}

// forwardConsoleInput sends input to a console until EOF or consoleEscape. If the input is a
// keyboard, a failed write (as during a migration) is only printed, and the user can type again.
func (s *session) forwardConsoleInput(ctx context.Context, name string, in io.Reader, keyboard bool) error {
	buf := make([]byte, 4096)
	for {
		n, err := in.Read(buf)
		data, left := buf[:n], false
		if i := bytes.IndexByte(data, consoleEscape); i >= 0 {
			data, left = data[:i], true
		}
		if len(data) > 0 {
			one, cancel := context.WithTimeout(ctx, s.g.timeoutOrDefault())
			_, werr := s.API.Guest.WriteVMConsole(one, &blixardv1.WriteVMConsoleRequest{Name: name, Data: data})
			cancel()
			if werr != nil && keyboard && ctx.Err() == nil {
				fmt.Fprintf(s.err, "\r\nNot typed: %s\r\n", oneLine(failure.AsFailure(werr).What))
			} else if werr != nil {
				return werr
			}
		}
		switch {
		case left || err == io.EOF:
			return nil
		case err != nil:
			return err
		}
	}
}
