package shimproc

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// openStdin returns what becomes the program's standard input. The caller closes it.
func (p *process) openStdin() (int, error) {
	in := p.start.Stdin
	switch {
	case in.Terminal:
		return openTerminal(in.Pipe)
	case in.Pipe != "":
		return openFIFO(in.Pipe, 0)
	case p.start.Steps != nil:
		return openIdlePipe()
	}
	return openNull()
}

func openNull() (int, error) { return unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0) }

// openIdlePipe returns a pipe without data and without an end: its other descriptor is never closed.
func openIdlePipe() (int, error) {
	var p [2]int
	err := unix.Pipe2(p[:], unix.O_CLOEXEC)
	return p[0], err
}

// openFIFO opens a FIFO for reading, and also for writing. So the data have no end when a writer
// leaves, and a writer does not wait when it opens the FIFO.
func openFIFO(path string, flags int) (int, error) {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_NOFOLLOW|unix.O_CLOEXEC|flags, 0)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: path, Err: err}
	}

	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFIFO {
		_ = unix.Close(fd)
		return -1, fmt.Errorf("%s is not a FIFO (%v)", path, err)
	}
	return fd, nil
}

// openTerminal returns a raw pseudo-terminal that receives the data of a FIFO, until the shim exits.
func openTerminal(pipe string) (int, error) {
	from, err := openFIFO(pipe, unix.O_NONBLOCK)
	if err != nil {
		return -1, err
	}
	master, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: "/dev/ptmx", Err: err}
	}

	raw := unix.Termios{Cflag: unix.CS8 | unix.CREAD}
	raw.Cc[unix.VMIN] = 1
	unlockErr := unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0)
	rawErr := unix.IoctlSetTermios(master, unix.TCSETS, &raw)
	if err := errors.Join(unlockErr, rawErr); err != nil {
		return -1, fmt.Errorf("set up a terminal: %w", err)
	}

	const slaveFlags = unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC
	slave, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, slaveFlags)
	if errno != 0 {
		return -1, fmt.Errorf("open a terminal: %w", errno)
	}

	go func() {
		terminal := os.NewFile(uintptr(master), "terminal")
		fifo := os.NewFile(uintptr(from), pipe)
		_, _ = io.Copy(terminal, fifo) // a failure loses only input
	}()
	return int(slave), nil
}
