package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
)

// process is a program that runs in the guest, with the agent's ends of its standard files.
type process struct {
	cmd       *exec.Cmd
	terminal  bool
	keepInput bool // the end of a stream does not close stdin
	// With a terminal, stdin and stdout are the same file, and stderr is nil.
	stdin, stdout, stderr *os.File
	exited                chan struct{}
}

// startProcess starts a command, whose empty fields get the defaults of the environment.
func startProcess(c Command, place ExecEnvironment) (*process, error) {
	var cmd *exec.Cmd
	err := place.WithFiles(func() (err error) {
		cmd, err = resolveCommand(c.withDefaults(place.Defaults()))
		return err
	})
	if err != nil {
		return nil, err
	}

	hasTerminal := c.Terminal != nil
	p := &process{cmd: cmd, terminal: hasTerminal, keepInput: hasTerminal, exited: make(chan struct{})}
	if err := p.connectAndStart(c.Terminal, place); err != nil {
		p.closeFiles()
		return nil, err
	}

	go func() {
		_ = cmd.Wait() // the exit code is in cmd.ProcessState
		close(p.exited)
	}()
	return p, nil
}

// programFiles are the program's ends of its standard files. With a terminal, all are the same file.
type programFiles struct{ stdin, stdout, stderr *os.File }

func (f programFiles) all() []*os.File { return []*os.File{f.stdin, f.stdout, f.stderr} }

// connectAndStart opens the standard files, and starts the program. The agent keeps only its own ends.
func (p *process) connectAndStart(size *Size, place ExecEnvironment) error {
	open := p.openPipes
	if p.terminal {
		open = func() (programFiles, error) { return p.openTerminal(place) }
	}
	files, err := open()
	defer closeAll(files.all()...) // some may be open despite an error
	if err != nil {
		return err
	}

	// Programs open /dev/stdout again, so the files must belong to their user.
	if user := p.cmd.SysProcAttr.Credential; user != nil {
		const sameGroup = -1
		for _, file := range files.all() {
			if err := file.Chown(int(user.Uid), sameGroup); err != nil {
				return err
			}
		}
	}

	p.resize(size)
	p.cmd.Stdin = files.stdin
	p.cmd.Stdout = files.stdout
	p.cmd.Stderr = files.stderr
	return place.Start(p.cmd)
}

// startFailure returns the exit of a program that could not be started, with the code that a shell would use.
func startFailure(err error) Exit {
	exit := Exit{Code: abi.ExitNotExecutable, Message: Printable(err.Error())}
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		exit.Code = abi.ExitNotFound
	}
	return exit
}

// openPipes opens a pipe for each standard file, and stores the agent's ends in p.
func (p *process) openPipes() (programFiles, error) {
	var files programFiles
	var stdinErr, stdoutErr, stderrErr error
	files.stdin, p.stdin, stdinErr = os.Pipe()
	p.stdout, files.stdout, stdoutErr = os.Pipe()
	p.stderr, files.stderr, stderrErr = os.Pipe()
	return files, errors.Join(stdinErr, stdoutErr, stderrErr)
}

// openTerminal opens a pseudoterminal, and stores its master in p. See pts(4).
func (p *process) openTerminal(place ExecEnvironment) (programFiles, error) {
	// The cause is not wrapped, because startFailure would take a missing /dev/ptmx for a missing program.
	master, err := place.OpenTerminal()
	if err != nil {
		return programFiles{}, fmt.Errorf("create a terminal: %v", err)
	}
	p.stdin = master
	p.stdout = master

	var tty *os.File
	err = withDescriptor(master, func(fd int) (err error) {
		tty, err = openPeer(fd)
		return err
	})
	if err != nil {
		return programFiles{}, fmt.Errorf("open a terminal: %v", err)
	}
	return programFiles{stdin: tty, stdout: tty, stderr: tty}, nil
}

// openPeer opens the program's end of a pseudoterminal. It uses no path, which a container could redirect.
func openPeer(master int) (*os.File, error) {
	number, err := unix.IoctlGetUint32(master, unix.TIOCGPTN)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0); err != nil {
		return nil, err
	}

	fd, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC)
	if errno != 0 {
		return nil, errno
	}
	return os.NewFile(fd, fmt.Sprint("/dev/pts/", number)), nil
}

// withDescriptor calls do with the descriptor of a file. File.Fd would disable its deadlines.
func withDescriptor(f *os.File, do func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}

	var doErr error
	if err := raw.Control(func(fd uintptr) { doErr = do(int(fd)) }); err != nil {
		return err // the file is closed
	}
	return doErr
}

// closeAll closes pipes and terminals, where a close loses no data. A file may be nil, or closed already.
func closeAll(files ...*os.File) {
	for _, file := range files {
		_ = file.Close()
	}
}

func (p *process) closeFiles() { closeAll(p.stdin, p.stdout, p.stderr) }

// closeInput makes the program read the end of its input.
func (p *process) closeInput() { closeAll(p.stdin) }

// resize sets the size of the program's terminal, if it has one. size may be nil.
func (p *process) resize(size *Size) {
	if !p.terminal || size == nil {
		return
	}
	_ = withDescriptor(p.stdin, func(fd int) error { // fails only after the program's end
		return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: size.Rows, Col: size.Columns})
	})
}

func (p *process) killGroup() {
	select {
	case <-p.exited: // another process may have the number now
	default:
		_ = unix.Kill(-p.cmd.Process.Pid, unix.SIGKILL)
	}
}

// signal reaches only the process itself, which may want to end its children in its own way.
func (p *process) signal(signal syscall.Signal) {
	_ = p.cmd.Process.Signal(signal) // fails after the end of the process
}

// forwardInput copies the input of a stream.
func (p *process) forwardInput(st *stream) {
	input := &streamReader{stream: st}
	_, _ = io.Copy(p.stdin, input) // ends with the input, or when the program has closed its end
	if !p.keepInput {
		p.closeInput()
	}

	// The rest is discarded, so that the host does not wait for space in the window.
	_, _ = io.Copy(io.Discard, input)
}

func (p *process) forwardControls(st *stream) {
	for {
		select {
		case <-st.ctx.Done():
			return
		case payload := <-st.controls:
			var c control
			_ = json.Unmarshal(payload, &c) // an empty control does nothing
			p.resize(c.Size)
			if signal := abi.ParseSignal(c.Signal); signal != 0 {
				p.signal(signal)
			}
		}
	}
}

// wait copies the output until the program has ended, without waiting for children that the
// program leaves in the background.
func (p *process) wait(stdout, stderr io.Writer) Exit {
	defer p.closeFiles()

	var copies sync.WaitGroup
	copies.Go(func() { copyOutput(stdout, p.stdout) })
	if p.stderr != nil {
		copies.Go(func() { copyOutput(stderr, p.stderr) })
	}

	// A child may keep the files open, so a deadline ends the copies.
	<-p.exited
	_ = p.stdout.SetReadDeadline(time.Now())
	if p.stderr != nil {
		_ = p.stderr.SetReadDeadline(time.Now())
	}
	copies.Wait()

	status, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus)
	if ok && status.Signaled() {
		return Exit{Code: 128 + uint8(status.Signal())} // as in a shell
	}
	return Exit{Code: uint8(p.cmd.ProcessState.ExitCode())}
}

// copyOutput copies until the file's deadline, and then the bytes that are still buffered.
func copyOutput(w io.Writer, f *os.File) {
	buf := make([]byte, maxPayload)
	onlyReader := struct{ io.Reader }{f} // with the file's WriteTo, CopyBuffer would not use buf
	_, err := io.CopyBuffer(w, onlyReader, buf)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return
	}

	// After its deadline, the file can be read only through its descriptor.
	_ = withDescriptor(f, func(fd int) error { return drain(w, fd, buf) }) // an error has no receiver
}

// drain copies the bytes that a non-blocking descriptor has ready. The amount is limited, because a child
// may continue to write.
func drain(w io.Writer, fd int, buf []byte) error {
	const largestPipe = 1 << 20
	for copied := 0; copied < largestPipe; {
		n, _ := unix.Read(fd, buf)
		if n <= 0 {
			return nil
		}
		if _, err := w.Write(buf[:n]); err != nil {
			return err
		}
		copied += n
	}
	return nil
}
