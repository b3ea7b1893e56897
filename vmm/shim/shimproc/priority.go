package shimproc

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
	"github.com/blixard/blixard/vmm/shim"
)

// With autogroups, the kernel divides the CPU among sessions first, and the nice value of a thread counts only
// within its session. So the program gets a session of its own, which has that nice value too. The helpers
// keep the priority of the daemon.

// The nice values of the highest and the lowest priority.
const (
	minNice = -20
	maxNice = 19
)

// inheritedNice is the nice value with which this process was started.
var inheritedNice = threadNice()

// threadNice returns the nice value of the calling thread.
func threadNice() int {
	priority, err := unix.Getpriority(unix.PRIO_PROCESS, 0)
	if err != nil {
		return 0
	}
	return 20 - priority // the system call returns 20 - nice
}

// forkExec starts a child with inheritedNice. The calling thread must be locked.
func forkExec(path string, argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	// Neither call can fail: each thread may lower its priority, and this one was allowed to raise it before.
	if nice := threadNice(); nice < inheritedNice {
		_ = unix.Setpriority(unix.PRIO_PROCESS, 0, inheritedNice)
		defer func() { _ = unix.Setpriority(unix.PRIO_PROCESS, 0, nice) }()
	}
	return syscall.ForkExec(path, argv, attr)
}

// forkProgram starts the program of a VM, and adds nice to its nice value.
func forkProgram(u *shim.User, nice int, path string, argv []string, attr *syscall.ProcAttr) (int, error) {
	attr.Sys.Setpgid = false
	attr.Sys.Setsid = true

	// openAutogroup needs a pidfd, also if the caller does not.
	if attr.Sys.PidFD == nil {
		pidfd := -1
		attr.Sys.PidFD = &pidfd
		defer func() { _ = unix.Close(pidfd) }()
	}

	pid, err := forkAs(u, path, argv, attr)
	if err != nil {
		return pid, err
	}
	if nice == 0 {
		return pid, nil
	}

	// A failure does not end the VM: the program may have ended, or the kernel has no autogroups.
	_ = unix.Setpriority(unix.PRIO_PGRP, pid, min(inheritedNice+nice, maxNice))
	if f, err := openAutogroup(*attr.Sys.PidFD); err == nil {
		go setAutogroupNice(f, nice)
	}
	return pid, nil
}

// openAutogroup opens the autogroup file of a process, whose pid in /proc may be that of an outer PID namespace.
func openAutogroup(pidfd int) (*os.File, error) {
	pid := procfile.ReadTable("/proc/self/fdinfo/" + strconv.Itoa(pidfd)).Number("Pid")
	if pid == 0 {
		return nil, os.ErrProcessDone
	}
	return os.OpenFile(fmt.Sprintf("/proc/%d/autogroup", pid), os.O_WRONLY, 0)
}

// setAutogroupNice writes and closes an autogroup file. Without root, the whole machine gets ten such writes a second.
func setAutogroupNice(f *os.File, nice int) {
	defer f.Close() // a write to /proc reports its own errors

	fd := int(f.Fd())
	value := []byte(strconv.Itoa(nice))
	for {
		if _, err := unix.Write(fd, value); !errors.Is(err, unix.EAGAIN) {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}
