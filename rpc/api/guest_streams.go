package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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

	auditKind := logv1.AuditKind_AUDIT_KIND_EXEC
	if start.Attach {
		auditKind = logv1.AuditKind_AUDIT_KIND_ATTACH
	}
	return s.callGuest(ctx, guestCall{
		name:      start.Name,
		uid:       start.Uid,
		auditKind: auditKind,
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
	if start == nil {
		return apierr.Invalid("start", "the first message does not have this field", "send start before any input")
	}

	if start.Attach {
		hasCommand := len(start.Argv) > 0 || len(start.Env) > 0 || start.OneOff
		hasContext := start.WorkingDir != "" || start.User != ""
		if start.Detach || hasCommand || hasContext {
			return apierr.Invalid("start.attach", "the main program can't be changed", "set only name, uid and terminal")
		}
		return nil
	}

	hasProgram := len(start.Argv) > 0 && start.Argv[0] != ""
	runsOwnProgram := start.OneOff && len(start.Argv) == 0
	if !hasProgram && !runsOwnProgram {
		return apierr.Invalid("start.argv", "the program is missing", "use a program and its arguments")
	}
	if start.WorkingDir == "" {
		return nil
	}
	return checkGuestPath("start.working_dir", start.WorkingDir)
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

func openExecSession(ctx context.Context, c *agent.Client, start *blixardv1.ExecVMStart) (agent.ExecSession, error) {
	if start.Attach {
		return c.Attach(ctx, terminalSize(start.Terminal))
	}
	return c.Exec(ctx, agentCommand(start))
}

func agentCommand(start *blixardv1.ExecVMStart) agent.Command {
	command := agent.Command{
		Argv:     start.Argv,
		Dir:      start.WorkingDir,
		User:     start.User,
		OneOff:   start.OneOff,
		Terminal: terminalSize(start.Terminal),
	}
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
	session, err := openExecSession(ctx, c, start)
	if err != nil {
		return err
	}
	go func() {
		if err := forwardInput(stream, session); err != nil {
			cancel(err)
		}
	}()

	exit, err := session.Wait(outputTo(stream))
	if err != nil {
		// An error of the client's input has ended the exec session, and explains more than the session's own error.
		if cause := context.Cause(ctx); cause != nil {
			return cause
		}
		return err
	}
	return sendExit(stream, exit)
}

// outputTo returns the output of a program that a client receives.
func outputTo(stream *execStream) agent.Output {
	return agent.Output{
		Started: func() error {
			return stream.Send(&blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Started{Started: true}})
		},
		Stdout: chunk.Writer(func(b []byte) error {
			return stream.Send(&blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Stdout{Stdout: b}})
		}),
		Stderr: chunk.Writer(func(b []byte) error {
			return stream.Send(&blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Stderr{Stderr: b}})
		}),
	}
}

func sendExit(stream *execStream, exit agent.Exit) error {
	part := &blixardv1.ExecVMExit{ExitCode: int32(exit.Code), Message: exit.Message}
	if fault := exit.DiskFault; fault != nil {
		part.DiskFault = agent.Printable(fault.Reason)
		part.FaultyVolume = agent.Printable(fault.Volume)
	}
	return stream.Send(&blixardv1.ExecVMResponse{Part: &blixardv1.ExecVMResponse_Exit{Exit: part}})
}

// forwardInput passes the messages of a client to its program. Only the client's errors are
// returned, because Wait reports those of the session.
func forwardInput(stream *execStream, session agent.ExecSession) error {
	inputEnded := false
	for {
		m, err := stream.Receive()
		if errors.Is(err, io.EOF) {
			_ = session.CloseInput()
			return nil
		}
		if err != nil {
			return err
		}

		switch {
		case m.GetResize() != nil:
			_ = session.Resize(*terminalSize(m.GetResize()))
		case m.GetSignal() != "":
			if abi.ParseSignal(m.GetSignal()) == 0 {
				return apierr.Invalid("signal", fmt.Sprintf("%.40q is not a signal", m.GetSignal()), "use a name such as SIGINT")
			}
			_ = session.Signal(m.GetSignal())
		case inputEnded:
		// Input after its end is dropped.
		case m.GetStdinEnd():
			inputEnded = true
			_ = session.CloseInput()
		default:
			_, _ = session.Write(m.GetStdin())
		}
	}
}

// hostExecStream is the stream of a server to the host of a VM.
type hostExecStream = connect.BidiStreamForClientSimple[blixardv1.ExecVMRequest, blixardv1.ExecVMResponse]

// relayExec copies messages between a client and the host of its VM.
func relayExec(host *hostExecStream, first *blixardv1.ExecVMRequest, stream *execStream) error {
	clientErr := make(chan error, 1)
	go func() {
		if err := relayInput(host, first, stream); err != nil {
			clientErr <- err
			_ = host.CloseResponse() // the program must not take this for the end of its input
		}
		_ = host.CloseRequest()
	}()
	defer func() { _ = host.CloseResponse() }()

	for {
		err := relayOutput(host, stream)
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

// relayInput copies the messages of a client to the host, and returns only an error of the client.
func relayInput(host *hostExecStream, message *blixardv1.ExecVMRequest, stream *execStream) error {
	for host.Send(message) == nil { // host.Receive reports why Send failed
		next, err := stream.Receive()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		message = next
	}
	return nil
}

// relayOutput copies one message of the host to the client.
func relayOutput(host *hostExecStream, stream *execStream) error {
	message, err := host.Receive()
	if err != nil {
		return err
	}
	return stream.Send(message)
}

func (s guestService) CopyToVM(
	ctx context.Context, stream *connect.ClientStream[blixardv1.CopyToVMRequest],
) (*blixardv1.CopyToVMResponse, error) {
	stream.Receive() // an empty stream has no header, and so no valid path
	if err := stream.Err(); err != nil {
		return nil, err
	}
	h := stream.Msg().GetHeader()
	if err := checkGuestPath("header.path", h.GetPath()); err != nil {
		return nil, err
	}

	var leftOut []string
	err := s.callGuest(ctx, guestCall{
		name:      h.Name,
		uid:       h.Uid,
		auditKind: logv1.AuditKind_AUDIT_KIND_COPY_TO,
		withAgent: func(ctx context.Context, c *agent.Client) (err error) {
			archive := chunk.NewReader(func() ([]byte, error) {
				m, err := chunk.Receive(stream)
				return m.GetData(), err
			})
			leftOut, err = c.CopyTo(ctx, agent.Copy{Path: h.Path, Directory: h.Directory, KeepOwners: h.KeepOwners}, archive)
			return err
		},
		remote: func(ctx context.Context, host blixardv1connect.GuestServiceClient) error {
			resp, err := relayCopyTo(ctx, host, stream)
			leftOut = resp.GetLeftOut()
			return err
		},
	})
	return &blixardv1.CopyToVMResponse{LeftOut: leftOut}, err
}

// relayCopyTo copies the current message of a client, and all further ones, to the host of its VM.
func relayCopyTo(
	ctx context.Context, host blixardv1connect.GuestServiceClient, stream *connect.ClientStream[blixardv1.CopyToVMRequest],
) (*blixardv1.CopyToVMResponse, error) {
	to, err := host.CopyToVM(ctx)
	if err != nil {
		return nil, err
	}

	for to.Send(stream.Msg()) == nil { // CloseAndReceive reports why Send failed
		if !stream.Receive() {
			break
		}
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	return to.CloseAndReceive()
}

func (s guestService) CopyFromVM(
	ctx context.Context, req *blixardv1.CopyFromVMRequest, stream *connect.ServerStream[blixardv1.CopyFromVMResponse],
) error {
	if err := checkGuestPath("path", req.Path); err != nil {
		return err
	}

	return s.callGuest(ctx, guestCall{
		name:      req.Name,
		uid:       req.Uid,
		auditKind: logv1.AuditKind_AUDIT_KIND_COPY_FROM,
		withAgent: func(ctx context.Context, c *agent.Client) error {
			archive := chunk.Writer(func(b []byte) error { return stream.Send(&blixardv1.CopyFromVMResponse{Data: b}) })
			leftOut, err := c.CopyFrom(ctx, agent.Copy{Path: req.Path, FollowLink: req.FollowLink}, archive)
			if err != nil || len(leftOut) == 0 {
				return err
			}
			return stream.Send(&blixardv1.CopyFromVMResponse{LeftOut: leftOut})
		},
		remote: func(ctx context.Context, host blixardv1connect.GuestServiceClient) error {
			from, err := host.CopyFromVM(ctx, req)
			if err != nil {
				return err
			}
			defer from.Close()

			for from.Receive() {
				if err := stream.Send(from.Msg()); err != nil {
					return err
				}
			}
			return from.Err()
		},
	})
}
