package vm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ExecCmd is 'blixard exec'.
type ExecCmd struct {
	Words []string `arg:"" name:"vm" passthrough:"partial" help:"The name of the VM, the command and its arguments." predictor:"vm"`

	Interactive bool `short:"i" help:"Send standard input to the program."`
	ProgramFlags
	EnvFlags
	Detach bool `short:"d" help:"Run the command in the background."`
}

func (*ExecCmd) RunsProgram() {}

func (*ExecCmd) Help() string {
	return "Example: blixard exec -it web bash\n\n" + programExitCodes + " As in Docker, 'blixard exec' uses 126 for both; 'blixard vm exec' does not."
}

func (c *ExecCmd) Run(s *session.Session) error {
	name, argv := splitCommand(c.Words)
	if len(argv) == 0 || strings.HasPrefix(argv[0], "-") {
		return docker.Misuse{Failure: &failure.Failure{
			What: "a command must follow the name of the VM", Next: "put flags first, as in 'blixard exec -it " + name + " sh'"}}
	}
	env, err := c.readEnv()
	if err == nil && !c.Detach {
		err = c.checkInput(s.Terminal, c.Interactive)
	}
	if err != nil {
		return err
	}
	start := &blixardv1.ExecVMStart{Name: name, Argv: argv, Env: env, WorkingDir: valueOf(c.Workdir), User: valueOf(c.User), Detach: c.Detach}
	return runProgram(s, start, streams{input: c.Interactive, tty: valueOf(c.TTY)})
}

// AttachCmd is 'blixard attach'.
type AttachCmd struct {
	Name     string `arg:"" help:"Name of the VM." predictor:"vm"`
	NoStdin  bool   `help:"Do not send standard input to the program."`
	SigProxy bool   `default:"true" help:"Send signals to the program (default true)."`
}

func (*AttachCmd) RunsProgram() {}

func (c *AttachCmd) Run(s *session.Session) error {
	vm, err := s.GetVM(c.Name)
	if err != nil {
		return err
	}
	return attachToVM(s, vm, streams{input: !c.NoStdin, keepSignals: !c.SigProxy})
}

func attachToVM(s *session.Session, vm *blixardv1.VM, o streams) error {
	o.tty = vm.GetEffectiveSpec().GetBoot().GetProgram().GetTerminal() && !o.onlyStart
	return runProgram(s, &blixardv1.ExecVMStart{Name: vm.GetName(), Uid: vm.GetUid(), Attach: true}, o)
}

// streams selects what connects this process and a program.
type streams struct {
	input, tty         bool
	noStdout, noStderr bool
	keepSignals        bool // a signal disconnects, and the program continues
	onlyStart          bool // disconnect as soon as the program has started
}

// startFailure is the failure of a program that did not start. The code is the exit code of the program.
type startFailure struct{ *failure.Failure }

func (f startFailure) Unwrap() error { return f.Failure }

// splitCommand splits "NAME [--] COMMAND...".
func splitCommand(words []string) (name string, argv []string) {
	if len(words) > 1 && words[0] == "--" {
		words = words[1:]
	}
	if len(words) > 1 && words[1] == "--" {
		return words[0], words[2:]
	}
	return words[0], words[1:]
}

// ProgramFlags describe how the program of a container image or of exec is started.
type ProgramFlags struct {
	TTY        *bool   `name:"tty" short:"t" help:"Give the program a terminal."`
	Workdir    *string `short:"w" placeholder:"DIR" help:"Working directory (default: that of the image)."`
	User       *string `short:"u" placeholder:"USER[:GROUP]" help:"User, by name or number (default: that of the image)."`
	Privileged bool    `hidden:"" help:"Root always has all rights in a VM."`
}

// EnvFlags set the environment of a program, in a spec or in exec.
type EnvFlags struct {
	Env     []string `short:"e" sep:"none" placeholder:"NAME[=VALUE]" help:"Environment variable (default value: the one in your shell). Repeatable."`
	EnvFile []string `sep:"none" placeholder:"FILE" help:"File with one environment variable per line. Repeatable." predictor:"file"`
}

// readEnv returns the variables of --env-file and --env.
func (f *EnvFlags) readEnv() (map[string]string, error) {
	words, err := readLines("--env-file", f.EnvFile)
	if err != nil {
		return nil, err
	}
	env := map[string]string{}
	for _, word := range append(words, f.Env...) {
		name, value, ok := strings.Cut(word, "=")
		if !ok {
			value, ok = os.LookupEnv(name)
		}
		if ok {
			env[name] = value
		}
	}
	return env, nil
}

// readLines returns the lines of the files of a flag, except for empty lines and comments.
func readLines(flag string, files []string) (lines []string, _ error) {
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, failure.Usagef("%s: %v", flag, err)
		}
		for line := range strings.Lines(string(text)) {
			if line = strings.TrimLeft(strings.TrimRight(line, "\r\n"), " \t"); line != "" && line[0] != '#' {
				lines = append(lines, line)
			}
		}
	}
	return lines, nil
}

// checkInput rejects a pipe as the input of a terminal, where the program would never see its end.
func (f *ProgramFlags) checkInput(t *output.Terminal, interactive bool) error {
	if interactive && valueOf(f.TTY) && !output.IsTerminal(t.In) {
		return docker.Misuse{Failure: &failure.Failure{What: "standard input is not a terminal", Next: "use -i without -t"}}
	}
	return nil
}

// detachKeys are Ctrl-P and Ctrl-Q, as in Docker.
const detachKeys = "\x10\x11"

var (
	errDetached = fmt.Errorf("detached: %w", failure.ProgramExit(0))
	// errAbandoned means that the user no longer waits for the program.
	errAbandoned = fmt.Errorf("abandoned: %w", failure.ProgramExit(failure.ExitInterrupted))
)

// remoteProgram connects a program in a VM to the standard files of this process.
type remoteProgram struct {
	*output.Terminal
	ctx    context.Context
	cancel context.CancelCauseFunc
	mu     sync.Mutex // for Send
	stream *connect.BidiStreamForClientSimple[blixardv1.ExecVMRequest, blixardv1.ExecVMResponse]
}

// runProgram runs a program to its end, which it returns as nil or a failure.ProgramExit. Only an
// explicit --timeout limits the time, and only without a terminal.
func runProgram(s *session.Session, start *blixardv1.ExecVMStart, o streams) error {
	p := &remoteProgram{Terminal: s.Terminal}
	p.ctx, p.cancel = context.WithCancelCause(context.WithoutCancel(s.CommandContext()))
	defer p.cancel(nil)
	if s.Flags.Timeout != nil && !o.tty {
		var cancel context.CancelFunc
		p.ctx, cancel = context.WithDeadlineCause(p.ctx, s.Deadline(), &failure.Failure{
			What: fmt.Sprintf("the program did not end within %s", s.TimeLimit()), Next: "allow more with --timeout"})
		defer cancel()
	}
	if o.tty {
		start.Terminal = windowSize(p.Terminal)
	}
	// The server gets no deadline, so that the client always reports the timeout itself.
	call, endCall := context.WithCancel(context.WithoutCancel(p.ctx))
	var err error
	p.stream, err = s.API.Guest.ExecVM(call)
	if err != nil {
		endCall()
		return err
	}
	p.sendMessage(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Start{Start: start}})
	context.AfterFunc(p.ctx, func() {
		endCall()
		_ = p.stream.CloseResponse() // HTTP/2 does not notice the context while it waits for input
	})
	keepRunning := context.AfterFunc(s.CommandContext(), func() { p.cancel(errAbandoned) })
	defer keepRunning()
	progress := s.NewProgress()
	if start.Attach {
		progress.Set("starting the program in %s", start.Name)
	}
	m, err := p.stream.Receive()
	progress.Clear()
	switch {
	case !m.GetStarted():
	case o.onlyStart:
		return nil
	default:
		signals := make(chan os.Signal, 4)
		signal.Notify(signals, append(session.EndSignals(nil), syscall.SIGWINCH)...)
		defer signal.Stop(signals)
		keepRunning()
		go p.forwardSignals(signals, o.keepSignals)
		m, err = p.exchangeData(o, start.Attach)
	}
	switch exit := m.GetExit(); {
	case err != nil:
		return cmp.Or(context.Cause(p.ctx), err)
	case exit.GetMessage() != "":
		return startFailure{&failure.Failure{Code: int(exit.ExitCode), What: "the program did not start in " + start.Name, Why: output.OneLine(exit.Message)}}
	case exit.GetExitCode() != 0:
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
func (p *remoteProgram) exchangeData(o streams, detachable bool) (*blixardv1.ExecVMResponse, error) {
	in := p.In
	allowed := output.ColorEscapes
	if !o.input {
		in = strings.NewReader("")
	}
	if o.tty {
		allowed = output.ScreenEscapes
	}
	if f, ok := in.(*os.File); ok && o.tty && output.IsTerminal(f) {
		old, err := term.MakeRaw(int(f.Fd()))
		if err != nil {
			return nil, err
		}
		defer term.Restore(int(f.Fd()), old)
	}
	go p.forwardInput(in, o.tty && detachable)
	stdout := output.FilterEscapes(p.Out, allowed)
	stderr := output.FilterEscapes(p.Err, allowed)
	for {
		m, err := p.stream.Receive()
		if b := m.GetStdout(); len(b) > 0 && !o.noStdout {
			_, err = stdout.Write(b)
		} else if b := m.GetStderr(); len(b) > 0 && !o.noStderr {
			_, err = stderr.Write(b)
		}
		if errors.Is(err, syscall.EPIPE) {
			return nil, errAbandoned
		}
		if err != nil || m.GetExit() != nil {
			return m, err
		}
	}
}

func (p *remoteProgram) forwardInput(in io.Reader, detachable bool) {
	buf := make([]byte, 1+64<<10) // begins with the last byte of the previous read
	for p.ctx.Err() == nil {
		n, err := in.Read(buf[1:])
		if detachable && bytes.Contains(buf[:1+n], []byte(detachKeys)) {
			p.cancel(errDetached)
			return
		}
		if n > 0 {
			p.sendMessage(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Stdin{Stdin: buf[1 : 1+n]}})
			buf[0] = buf[n]
		}
		if err == io.EOF {
			p.sendMessage(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_StdinEnd{StdinEnd: true}})
			return
		} else if err != nil {
			p.cancel(fmt.Errorf("read standard input: %w", err))
		}
	}
}

// forwardSignals passes on the size of the window and the first signal. A second signal or a closed
// terminal ends the wait, because the program may ignore signals.
func (p *remoteProgram) forwardSignals(signals <-chan os.Signal, disconnect bool) {
	for signaled := false; ; {
		select {
		case <-p.ctx.Done():
			return
		case sig := <-signals:
			switch { // sending blocks while the program does not read its input
			case sig == syscall.SIGWINCH:
				go p.sendWindowSize()
			case disconnect:
				p.cancel(errDetached)
			case signaled || sig == syscall.SIGHUP:
				p.cancel(errAbandoned)
			default:
				signaled = true
				if output.IsTerminal(p.Err) {
					defer time.AfterFunc(2*time.Second, func() { fmt.Fprint(p.Err, "\r\nThe program still runs. Press Ctrl-C again to leave.\r\n") }).Stop()
				}
				go p.sendMessage(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Signal{Signal: unix.SignalName(sig.(syscall.Signal))}})
			}
		}
	}
}

// sendWindowSize measures under the lock, so that the last message has the newest size.
func (p *remoteProgram) sendWindowSize() {
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.stream.Send(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Resize{Resize: windowSize(p.Terminal)}})
}

func windowSize(t *output.Terminal) *blixardv1.TerminalSize {
	for _, file := range []any{t.Out, t.In} {
		if f, ok := file.(*os.File); ok {
			if columns, rows, _ := term.GetSize(int(f.Fd())); columns > 0 {
				return &blixardv1.TerminalSize{Rows: uint32(rows), Columns: uint32(columns)}
			}
		}
	}
	return &blixardv1.TerminalSize{Rows: 24, Columns: 80}
}

// These commands have the names and flags of Docker's.

const programExitCodes = "The exit code is the program's, 125 for an error of Blixard, 126 if the program cannot be executed, or 127 if it does not exist."
