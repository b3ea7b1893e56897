package vmdir

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// Identify returns the pid and start time of an existing process.
func Identify(pid int) shim.Process {
	p, _ := readStat(pid)
	return shim.Process{PID: pid, Start: p.start}
}

// Alive reports whether a process still runs. A zombie counts while it has other threads. So the
// init of a PID namespace is alive until the namespace is empty.
func Alive(p shim.Process) bool {
	if p.PID <= 0 {
		return false
	}
	current, err := readStat(p.PID)
	if err != nil {
		return false
	}
	if current.start != p.Start {
		return false // another process has reused the pid
	}

	firstThreadEnded := current.state == 'Z' || current.state == 'X'
	return !firstThreadEnded || current.threads > 1
}

// IsExiting reports whether the first thread of a process has begun its exit, or the process is gone.
func IsExiting(p shim.Process) bool {
	const exiting = 0x4 // PF_EXITING

	current, err := readStat(p.PID)
	if err != nil {
		return errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH)
	}
	return current.start != p.Start || current.flags&exiting != 0
}

// Parent returns the pid of the present parent.
func Parent(pid int) (int, error) {
	s, err := readStat(pid)
	return s.parent, err
}

type stats struct {
	start   uint64
	flags   uint64
	parent  int
	threads int
	state   byte
}

// readStat reads fields 3, 4, 9, 20 and 22 of /proc/PID/stat; field 2 is in parentheses and
// may hold anything.
func readStat(pid int) (s stats, err error) {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return s, err
	}

	afterName := b[bytes.LastIndexByte(b, ')')+1:]
	fields := bytes.Fields(afterName)
	if len(fields) < 20 {
		return s, fmt.Errorf("/proc/%d/stat: %q", pid, b)
	}

	// field returns the field with that number in proc(5).
	field := func(number int) string {
		const firstAfterName = 3
		return string(fields[number-firstAfterName])
	}

	s.state = field(3)[0]
	s.parent, err = strconv.Atoi(field(4))
	if err != nil {
		return s, err
	}
	s.flags, err = strconv.ParseUint(field(9), 10, 64)
	if err != nil {
		return s, err
	}
	s.threads, err = strconv.Atoi(field(20))
	if err != nil {
		return s, err
	}
	s.start, err = strconv.ParseUint(field(22), 10, 64)
	return s, err
}

// KillProcess sends SIGKILL to that process and to no other.
func KillProcess(p shim.Process) error {
	fd, err := unix.PidfdOpen(p.PID, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open a pidfd of the process %d: %w", p.PID, err)
	}
	defer unix.Close(fd)

	if !Alive(p) { // checked after opening the pidfd, so the pid was not reused
		return nil
	}
	if err := unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill %d: %w", p.PID, err)
	}
	return nil
}
