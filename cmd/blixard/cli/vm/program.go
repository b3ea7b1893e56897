package vm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// streams selects what connects this process and a program.
type streams struct {
	input, tty         bool
	noStdout, noStderr bool
	keepSignals        bool // a signal disconnects, and the program continues
	onlyStart          bool // disconnect as soon as the program has started
}

// detachKeys are Ctrl-P and Ctrl-Q, as in Docker.
const detachKeys = "\x10\x11"

var (
	errDetached = fmt.Errorf("detached: %w", failure.ProgramExit(0))
	// errAbandoned means that the user no longer waits for the program.
	errAbandoned = fmt.Errorf("abandoned: %w", failure.ProgramExit(failure.ExitInterrupted))
)

// startFailure is the failure of a program that did not start. The code is the exit code of the program.
type startFailure struct {
	*failure.Failure
	exit *blixardv1.ExecVMExit
}

func (f startFailure) Unwrap() error { return f.Failure }

func isStartFailure(err error) bool { return errors.As(err, new(startFailure)) }

func isProgramExit(err error) bool { return errors.As(err, new(failure.ProgramExit)) }

// remoteProgram connects a program in a VM to the standard files of this process.
type remoteProgram struct {
	*output.Terminal
	ctx    context.Context // its cause is why this process has left the program
	cancel context.CancelCauseFunc
	mu     sync.Mutex // for Send
	stream *connect.BidiStreamForClientSimple[blixardv1.ExecVMRequest, blixardv1.ExecVMResponse]
}

// runProgram runs a program to its end, which it returns as nil or a failure.ProgramExit. Only an
// explicit --timeout limits the time, and only without a terminal.
func runProgram(cli *cmdclient.Client, start *blixardv1.ExecVMStart, connected streams) error {
	p := &remoteProgram{Terminal: cli.Terminal}
	p.ctx, p.cancel = context.WithCancelCause(context.WithoutCancel(cli.CommandContext()))
	defer p.cancel(nil)
	if cli.Flags.Timeout != nil && !connected.tty {
		var cancel context.CancelFunc
		p.ctx, cancel = context.WithDeadlineCause(p.ctx, cli.Deadline(), &failure.Failure{
			What: fmt.Sprintf("the program did not end within %s", cli.TimeLimit()),
			Next: "allow more with --timeout",
		})
		defer cancel()
	}

	if connected.tty {
		start.Terminal = windowSize(p.Terminal)
	}
	if err := p.open(cli, start); err != nil {
		return err
	}

	// Until the program has started, a signal ends the command.
	stopAbandoning := context.AfterFunc(cli.CommandContext(), func() { p.cancel(errAbandoned) })
	defer stopAbandoning()
	first, err := p.receiveFirst(start)
	if !first.GetStarted() {
		return p.result(start.Name, first.GetExit(), err)
	}
	if connected.onlyStart {
		return nil
	}

	// From now on, signals are for the program.
	signals := make(chan os.Signal, 32)
	signal.Notify(signals, append(cmdclient.EndSignals(nil), syscall.SIGWINCH)...)
	if !connected.keepSignals {
		signal.Notify(signals, programSignals...)
	}
	defer signal.Stop(signals)
	stopAbandoning()
	go p.forwardSignals(signals, connected.keepSignals)

	last, err := p.exchangeData(connected, start.Attach)
	return p.result(start.Name, last.GetExit(), err)
}

// open opens the stream, which ends with p.ctx, and requests the start.
func (p *remoteProgram) open(cli *cmdclient.Client, start *blixardv1.ExecVMStart) error {
	// The server gets no deadline, so that the client always reports the timeout itself.
	call, endCall := context.WithCancel(context.WithoutCancel(p.ctx))
	stream, err := cli.API.Guest.ExecVM(call)
	if err != nil {
		endCall()
		return err
	}
	p.stream = stream

	p.sendMessage(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Start{Start: start}})
	context.AfterFunc(p.ctx, func() {
		endCall()
		_ = p.stream.CloseResponse() // HTTP/2 does not notice the context while it waits for input
	})
	return nil
}

// receiveFirst returns the message that reports the start of the program, or its failure.
func (p *remoteProgram) receiveFirst(start *blixardv1.ExecVMStart) (*blixardv1.ExecVMResponse, error) {
	progress := p.NewProgress()
	defer progress.Clear()
	if start.Attach {
		progress.Set("starting the program in %s", start.Name)
	}
	return p.stream.Receive()
}

// result returns the result of runProgram for the end of a program, or for the error that has ended the stream.
func (p *remoteProgram) result(vm string, exit *blixardv1.ExecVMExit, streamErr error) error {
	if streamErr != nil {
		if cause := context.Cause(p.ctx); cause != nil {
			return cause
		}
		return streamErr
	}

	if exit.GetMessage() != "" {
		return startFailure{&failure.Failure{
			Code: int(exit.ExitCode),
			What: "the program did not start in " + vm,
			Why:  output.OneLine(exit.Message),
		}, exit}
	}
	if exit.GetExitCode() != 0 {
		return failure.ProgramExit(exit.ExitCode)
	}
	return nil
}

// sendMessage ignores errors, which Receive reports with their cause.
func (p *remoteProgram) sendMessage(m *blixardv1.ExecVMRequest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.stream.Send(m)
}

// exchangeData copies input and output, and returns the message with the program's end.
func (p *remoteProgram) exchangeData(connected streams, detachable bool) (*blixardv1.ExecVMResponse, error) {
	in := p.In
	if !connected.input {
		in = strings.NewReader("")
	}

	if connected.tty && output.IsTerminal(in) {
		fd := int(in.(*os.File).Fd())
		oldState, err := term.MakeRaw(fd)
		if err != nil {
			return nil, fmt.Errorf("put the terminal into raw mode: %w", err)
		}
		defer func() { _ = term.Restore(fd, oldState) }() // the terminal may be gone
	}

	go p.forwardInput(in, connected.tty && detachable)
	return p.copyOutput(connected)
}

// copyOutput writes the output of the program, and returns the message with its end.
func (p *remoteProgram) copyOutput(connected streams) (*blixardv1.ExecVMResponse, error) {
	allowed := output.ColorEscapes
	if connected.tty {
		allowed = output.ScreenEscapes
	}
	stdout := output.FilterEscapes(p.Out, allowed)
	stderr := output.FilterEscapes(p.Err, allowed)

	for {
		message, err := p.stream.Receive() // with an error, the message is nil and has no output
		if data := message.GetStdout(); len(data) > 0 && !connected.noStdout {
			_, err = stdout.Write(data)
		} else if data := message.GetStderr(); len(data) > 0 && !connected.noStderr {
			_, err = stderr.Write(data)
		}

		if errors.Is(err, syscall.EPIPE) { // as in 'blixard run ... | head'
			return nil, errAbandoned
		}
		if err != nil || message.GetExit() != nil {
			return message, err
		}
	}
}

// forwardInput sends the input until its end. If the program is detachable, detachKeys disconnect from it.
func (p *remoteProgram) forwardInput(in io.Reader, detachable bool) {
	// The two keys may come in two reads, so buf[0] keeps the last byte of the previous read.
	const maxRead = 64 << 10
	buf := make([]byte, 1+maxRead)
	for p.ctx.Err() == nil {
		n, err := in.Read(buf[1:])
		withPrevious := buf[:1+n]
		data := withPrevious[1:]
		if detachable && bytes.Contains(withPrevious, []byte(detachKeys)) {
			p.cancel(errDetached)
			return
		}

		if len(data) > 0 {
			p.sendMessage(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Stdin{Stdin: data}})
			buf[0] = data[len(data)-1]
		}

		if err == io.EOF {
			p.sendMessage(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_StdinEnd{StdinEnd: true}})
			return
		}
		if err != nil {
			p.cancel(fmt.Errorf("read standard input: %w", err))
			return
		}
	}
}

// programSignals have a meaning only for the program. Those of job control are missing, so Ctrl-Z stops the command.
var programSignals = []os.Signal{syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGQUIT, syscall.SIGABRT, syscall.SIGALRM}

// forwardSignals passes on the size of the window and signals. A second request to end or a closed
// terminal ends the wait, because the program may ignore signals.
func (p *remoteProgram) forwardSignals(signals <-chan os.Signal, disconnect bool) {
	// Without a terminal, SIGHUP comes from a service manager or a user, and requests a reload.
	hasTerminal := output.IsTerminal(p.In) || output.IsTerminal(p.Out) || output.IsTerminal(p.Err)

	hasForwarded := false
	for {
		var received os.Signal
		select {
		case <-p.ctx.Done():
			return
		case received = <-signals:
		}

		// Messages are sent in the background, because sending blocks while the program does not read its input.
		switch {
		case received == syscall.SIGWINCH:
			go p.sendWindowSize()
		case disconnect:
			p.cancel(errDetached)
		case slices.Contains(programSignals, received), received == syscall.SIGHUP && !hasTerminal:
			go p.sendSignal(received)
		case hasForwarded || received == syscall.SIGHUP:
			p.cancel(errAbandoned)
		default:
			hasForwarded = true
			if output.IsTerminal(p.Err) {
				hint := time.AfterFunc(2*time.Second, p.printHowToLeave)
				defer hint.Stop()
			}
			go p.sendSignal(received)
		}
	}
}

func (p *remoteProgram) sendSignal(received os.Signal) {
	name := unix.SignalName(received.(syscall.Signal))
	p.sendMessage(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Signal{Signal: name}})
}

func (p *remoteProgram) printHowToLeave() {
	fmt.Fprint(p.Err, "\r\nThe program still runs. Press Ctrl-C again to leave.\r\n")
}

// sendWindowSize measures under the lock, so that the last message has the newest size.
func (p *remoteProgram) sendWindowSize() {
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.stream.Send(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Resize{Resize: windowSize(p.Terminal)}})
}

// windowSize returns the size of the user's terminal, or 80x24 without one.
func windowSize(t *output.Terminal) *blixardv1.TerminalSize {
	for _, file := range []any{t.Out, t.In} {
		f, isFile := file.(*os.File)
		if !isFile {
			continue
		}
		columns, rows, _ := term.GetSize(int(f.Fd())) // not positive with an error
		if columns > 0 {
			return &blixardv1.TerminalSize{Rows: uint32(rows), Columns: uint32(columns)}
		}
	}
	return &blixardv1.TerminalSize{Rows: 24, Columns: 80}
}
