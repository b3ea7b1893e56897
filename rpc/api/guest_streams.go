package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/agent"
)

type execStream = connect.BidiStream[blixardv1.ExecVMRequest, blixardv1.ExecVMResponse]

func (s guestService) ExecVM(ctx context.Context, stream *execStream) error {
	first, err := stream.Receive()
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	start := first.GetStart()
	if err := checkExecStart(start); err != nil {
		return err
	}
	return s.callGuest(ctx, guestCall{
		name: start.Name, uid: start.Uid,
		withAgent: func(ctx context.Context, c *agent.Client) error { return execLocally(ctx, c, start, stream) },
		remote: func(ctx context.Context, host blixardv1connect.GuestServiceClient) error {
			to, err := host.ExecVM(ctx)
			if err != nil {
				return err
			}
			return relayExec(to, first, stream)
		},
	})
}

func checkExecStart(start *blixardv1.ExecVMStart) error {
	switch {
	case start == nil:
		return apierr.Invalid("start", "the first message does not have this field", "send start before any input")
	case start.Attach && start.Detach, start.Attach && len(start.Argv)+len(start.Env)+len(start.WorkingDir)+len(start.User) > 0:
		return apierr.Invalid("start.attach", "the main program can't be changed", "set only name, uid and terminal")
	case !start.Attach && (len(start.Argv) == 0 || start.Argv[0] == ""):
		return apierr.Invalid("start.argv", "the program is missing", "use a program and its arguments")
	}
	return checkGuestPath("start.working_dir", cmp.Or(start.WorkingDir, "/"))
}

func checkGuestPath(field, path string) error {
	if !strings.HasPrefix(path, "/") || strings.ContainsRune(path, 0) {
		return apierr.Invalid(field, fmt.Sprintf("%.100q is not an absolute path", path), "begin it with /")
	}
	return nil
}

func terminalSize(size *blixardv1.TerminalSize) *agent.Size {
	if size == nil {
		return nil
	}
	return &agent.Size{Rows: uint16(min(size.Rows, math.MaxUint16)), Columns: uint16(min(size.Columns, math.MaxUint16))}
}

func openSession(ctx context.Context, c *agent.Client, start *blixardv1.ExecVMStart) (agent.Session, error) {
	if start.Attach {
		return c.Attach(ctx, terminalSize(start.Terminal))
	}
	return c.Exec(ctx, agentCommand(start))
}

func agentCommand(start *blixardv1.ExecVMStart) agent.Command {
	command := agent.Command{Argv: start.Argv, Dir: start.WorkingDir, User: start.User, Terminal: terminalSize(start.Terminal)}
	for _, name := range slices.Sorted(maps.Keys(start.Env)) {
		command.Env = append(command.Env, name+"="+start.Env[name])
	}
	return command
}

func execLocally(ctx context.Context, c *agent.Client, start *blixardv1.ExecVMStart, stream *execStream) error {
	if start.Detach {
		exit, err := c.Spawn(ctx, agentCommand(start))
		if err != nil {
			return err
		}
		return sendExit(stream, exit)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	session, err := openSession(ctx, c, start)
	if err != nil {
		return err
	}
	go func() {
		if err := forwardInput(stream, session); err != nil {
			cancel(err)
		}
	}()
	exit, err := session.Wait(agent.Output{
		Started: func() error {
			return stream.Send(&blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Started{Started: true}})
		},
		Stdout: chunk.Writer(func(b []byte) error {
			return stream.Send(&blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Stdout{Stdout: b}})
		}),
		Stderr: chunk.Writer(func(b []byte) error {
			return stream.Send(&blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Stderr{Stderr: b}})
		}),
	})
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return sendExit(stream, exit)
}

func sendExit(stream *execStream, exit agent.Exit) error {
	return stream.Send(&blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Exit{Exit: &blixardv1.ExecVMExit{ExitCode: int32(exit.Code),
		Message: exit.Message}}})
}

// forwardInput passes the messages of a client to its program. Only the client's errors are
// returned, because Wait reports those of the session.
func forwardInput(stream *execStream, session agent.Session) error {
	for ended := false; ; {
		m, err := stream.Receive()
		switch {
		case errors.Is(err, io.EOF):
			_ = session.CloseInput()
			return nil
		case err != nil:
			return err
		case m.GetResize() != nil:
			_ = session.Resize(*terminalSize(m.GetResize()))
		case m.GetSignal() != "" && abi.ParseSignal(m.GetSignal()) == 0:
			return apierr.Invalid("signal", fmt.Sprintf("%.40q is not a signal", m.GetSignal()), "use a name such as SIGINT")
		case m.GetSignal() != "":
			_ = session.Signal(m.GetSignal())
		case ended:
		case m.GetStdinEnd():
			ended = true
			_ = session.CloseInput()
		default:
			_, _ = session.Write(m.GetStdin())
		}
	}
}

// relayExec copies messages between a client and the host of its VM.
func relayExec(
	host *connect.BidiStreamForClientSimple[blixardv1.ExecVMRequest, blixardv1.ExecVMResponse], first *blixardv1.ExecVMRequest, stream *execStream,
) error {
	clientErr := make(chan error, 1)
	go func() {
		var err error
		for m := first; err == nil && host.Send(m) == nil; { // Receive reports why Send failed
			m, err = stream.Receive()
		}
		if err != nil && !errors.Is(err, io.EOF) {
			clientErr <- err
			_ = host.CloseResponse() // the program must not take this for the end of its input
		}
		_ = host.CloseRequest()
	}()
	defer host.CloseResponse()
	for {
		m, err := host.Receive()
		if err == nil {
			err = stream.Send(m)
		}
		switch {
		case len(clientErr) > 0:
			return <-clientErr
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		}
	}
}

func (s guestService) CopyToVM(ctx context.Context, stream *connect.ClientStream[blixardv1.CopyToVMRequest]) (*blixardv1.CopyToVMResponse, error) {
	stream.Receive()
	h := stream.Msg().GetHeader()
	if err := cmp.Or(stream.Err(), checkGuestPath("header.path", h.GetPath())); err != nil {
		return nil, err
	}
	err := s.callGuest(ctx, guestCall{
		name: h.Name, uid: h.Uid,
		withAgent: func(ctx context.Context, c *agent.Client) error {
			archive := chunk.NewReader(func() ([]byte, error) {
				m, err := chunk.Receive(stream)
				return m.GetData(), err
			})
			return c.CopyTo(ctx, agent.Copy{Path: h.Path, Directory: h.Directory, KeepOwners: h.KeepOwners}, archive)
		},
		remote: func(ctx context.Context, host blixardv1connect.GuestServiceClient) error {
			to, err := host.CopyToVM(ctx)
			if err != nil {
				return err
			}
			for to.Send(stream.Msg()) == nil && stream.Receive() { // CloseAndReceive reports why Send failed
			}
			if err := stream.Err(); err != nil {
				return err
			}
			_, err = to.CloseAndReceive()
			return err
		},
	})
	return &blixardv1.CopyToVMResponse{}, err
}

func (s guestService) CopyFromVM(ctx context.Context, req *blixardv1.CopyFromVMRequest, stream *connect.ServerStream[blixardv1.CopyFromVMResponse]) error {
	if err := checkGuestPath("path", req.Path); err != nil {
		return err
	}
	return s.callGuest(ctx, guestCall{
		name: req.Name, uid: req.Uid,
		withAgent: func(ctx context.Context, c *agent.Client) error {
			return c.CopyFrom(ctx, agent.Copy{Path: req.Path, FollowLink: req.FollowLink}, chunk.Writer(func(b []byte) error {
				return stream.Send(&blixardv1.CopyFromVMResponse{Data: b})
			}))
		},
		remote: func(ctx context.Context, host blixardv1connect.GuestServiceClient) error {
			from, err := host.CopyFromVM(ctx, req)
			if err != nil {
				return err
			}
			defer from.Close()
			for err == nil && from.Receive() {
				err = stream.Send(from.Msg())
			}
			return cmp.Or(err, from.Err())
		},
	})
}
