package agent

import (
	"cmp"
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

func startProcess(c Command, start func(*exec.Cmd) error) (*process, error) {
	cmd, err := resolveCommand(c)
	if err != nil {
		return nil, err
	}
	p := &process{cmd: cmd, terminal: c.Terminal != nil, keepInput: c.Terminal != nil, exited: make(chan struct{})}
	files, err := p.openFiles()
	for _, f := range files {
		defer f.Close()
		if user := cmd.SysProcAttr.Credential; user != nil && err == nil {
			err = f.Chown(int(user.Uid), -1) // programs open /dev/stdout again
		}
	}
	if start == nil {
		start = (*exec.Cmd).Start
	}
	if err == nil {
		p.resize(c.Terminal)
		cmd.Stdin = files[0]
		cmd.Stdout = files[1]
		cmd.Stderr = files[2]
		err = start(cmd)
	}
	if err != nil {
		p.closeFiles()
		return nil, err
	}
	go func() {
		_ = cmd.Wait() // the exit code is in cmd.ProcessState
		close(p.exited)
	}()
	return p, nil
}

func startFailure(err error) Exit {
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return Exit{Code: abi.ExitNotFound, Message: Printable(err.Error())}
	}
	return Exit{Code: abi.ExitNotExecutable, Message: Printable(err.Error())}
}

// openFiles opens pipes or a terminal, and returns the program's stdin, stdout and stderr.
func (p *process) openFiles() (files [3]*os.File, err error) {
	if !p.terminal {
		var errs [3]error
		files[0], p.stdin, errs[0] = os.Pipe()
		p.stdout, files[1], errs[1] = os.Pipe()
		p.stderr, files[2], errs[2] = os.Pipe()
		return files, errors.Join(errs[:]...)
	}
	p.stdin, err = os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return files, fmt.Errorf("create a terminal: %v", err)
	}
	p.stdout = p.stdin
	var number uint32
	err = withDescriptor(p.stdin, func(fd int) (err error) {
		number, err = unix.IoctlGetUint32(fd, unix.TIOCGPTN)
		return cmp.Or(err, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	})
	if err != nil {
		return files, fmt.Errorf("unlock a terminal: %v", err)
	}
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	return [3]*os.File{tty, tty, tty}, err
}

// withDescriptor calls do with the descriptor of a file. File.Fd would disable its deadlines.
func withDescriptor(f *os.File, do func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	if closed := raw.Control(func(fd uintptr) { err = do(int(fd)) }); closed != nil {
		return closed
	}
	return err
}

func (p *process) closeFiles() {
	p.stdin.Close()
	p.stdout.Close()
	p.stderr.Close()
}

func (p *process) resize(size *Size) {
	if p.terminal && size != nil {
		_ = withDescriptor(p.stdin, func(fd int) error { // fails only after the program's end
			return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: size.Rows, Col: size.Columns})
		})
	}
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
	r := &streamReader{stream: st}
	_, _ = io.Copy(p.stdin, r)
	if !p.keepInput {
		p.stdin.Close()
	}
	_, _ = io.Copy(io.Discard, r) // the program has closed its input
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
	<-p.exited
	_ = p.stdout.SetReadDeadline(time.Now())
	_ = p.stderr.SetReadDeadline(time.Now())
	copies.Wait()
	if status, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return Exit{Code: 128 + uint8(status.Signal())}
	}
	return Exit{Code: uint8(p.cmd.ProcessState.ExitCode())}
}

// copyOutput copies until the file's deadline, and then the bytes that are still buffered.
func copyOutput(w io.Writer, f *os.File) {
	buf := make([]byte, maxPayload)
	if _, err := io.CopyBuffer(w, struct{ io.Reader }{f}, buf); !errors.Is(err, os.ErrDeadlineExceeded) {
		return
	}
	const largestPipe = 1 << 20
	_ = withDescriptor(f, func(fd int) (err error) {
		for left := largestPipe; left > 0 && err == nil; {
			n, _ := unix.Read(fd, buf)
			if n <= 0 {
				break
			}
			_, err = w.Write(buf[:n])
			left -= n
		}
		return err
	})
}
