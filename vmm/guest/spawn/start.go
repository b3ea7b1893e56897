package spawn

import (
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"os"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"
)

// FreeFiles is the number of descriptors, from 0 on, that a script may replace.
const FreeFiles = 8

// forking is held while an image could be inherited.
var forking sync.Mutex

// Start creates a child with further flags of clone(2), and returns when that runs its program or was killed. The caller
// waits for the process. The error of a failed call wraps its errno.
func (s *Script) Start(flags int) (*os.Process, error) {
	reports, childEnd, err := openReportPipe()
	if err != nil {
		return nil, fmt.Errorf("create a pipe: %w", err)
	}
	defer reports.Close()

	pid, loaded, err := s.createProcess(flags, childEnd)
	_ = unix.Close(childEnd)
	if err != nil {
		return nil, err
	}
	defer loaded.unmap()

	// A successful exec closes the pipe without a report.
	report := make([]byte, reportBytes)
	_, readErr := io.ReadFull(reports, report)
	hasFailed := readErr == nil

	if successor := loaded.successor(); successor != 0 {
		reap(pid)
		pid = successor
	}
	if hasFailed {
		_ = unix.Kill(pid, unix.SIGKILL) // the report may come from a child of Fork
		reap(pid)
		return nil, s.decodeReport(report)
	}
	return os.FindProcess(pid)
}

func openReportPipe() (reports *os.File, childEnd int, err error) {
	reports, writer, err := os.Pipe()
	if err != nil {
		return nil, 0, err
	}
	defer writer.Close()

	childEnd, err = unix.FcntlInt(writer.Fd(), unix.F_DUPFD_CLOEXEC, FreeFiles+1)
	if err != nil {
		_ = reports.Close()
		return nil, 0, err
	}
	return reports, childEnd, nil
}

// createProcess returns a process with its image, which must stay until the process has left its script.
func (s *Script) createProcess(flags, report int) (int, *image, error) {
	forking.Lock()
	defer forking.Unlock()

	loaded, err := mapImage(report)
	if err != nil {
		return 0, nil, fmt.Errorf("allocate memory for a process: %w", err)
	}
	if err := loaded.storeCalls(s.calls); err != nil {
		loaded.unmap()
		return 0, nil, err
	}

	pid := cloneWithoutSignals(s.cloneFlags()|flags, loaded)
	if pid < 0 {
		loaded.unmap()
		return 0, nil, fmt.Errorf("create a process: %w", unix.Errno(-pid))
	}
	loaded.hideFromForks()
	return pid, loaded, nil
}

func cloneWithoutSignals(flags int, loaded *image) int {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	var all, previous unix.Sigset_t
	all.Val[0] = math.MaxUint64
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &all, &previous) // fails only for a bad pointer
	pid := cloneAndFollow(flags, addressOf(loaded.memory), loaded.report)
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &previous, nil)
	return pid
}

func reap(pid int) {
	for {
		if _, err := unix.Wait4(pid, nil, 0, nil); err != unix.EINTR {
			return
		}
	}
}

func (s *Script) decodeReport(report []byte) error {
	index := binary.NativeEndian.Uint64(report)
	errno := unix.Errno(binary.NativeEndian.Uint64(report[wordBytes:]))
	if index >= uint64(len(s.calls)) { // a program that traces the process can write anything
		return errno
	}
	return fmt.Errorf("%s: %w", s.calls[index].what, errno)
}
