package vmdir

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
	"github.com/blixard/blixard/vmm/shim"
)

// Identify returns the pid and start time of an existing process.
func Identify(pid int) shim.Process {
	p, _ := procfile.ReadStat(pid)
	return shim.Process{PID: pid, Start: p.StartTicks}
}

// Alive reports whether a process still runs. A zombie counts while it has other threads. So the
// init of a PID namespace is alive until the namespace is empty.
func Alive(p shim.Process) bool {
	if p.PID <= 0 {
		return false
	}
	current, err := procfile.ReadStat(p.PID)
	if err != nil {
		return false
	}
	if current.StartTicks != p.Start {
		return false // another process has reused the pid
	}

	firstThreadEnded := current.State == procfile.Zombie || current.State == procfile.Dead
	return !firstThreadEnded || current.Threads > 1
}

// IsExiting reports whether the first thread of a process has begun its exit, or the process is gone.
func IsExiting(p shim.Process) bool {
	const exiting = 0x4 // PF_EXITING

	current, err := procfile.ReadStat(p.PID)
	if err != nil {
		return errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH)
	}
	return current.StartTicks != p.Start || current.Flags&exiting != 0
}

// Parent returns the pid of the present parent.
func Parent(pid int) (int, error) {
	s, err := procfile.ReadStat(pid)
	return s.Parent, err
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
