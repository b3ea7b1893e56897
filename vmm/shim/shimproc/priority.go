package shimproc

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// With autogroups, the kernel divides the CPU among sessions first, and the nice value of a thread counts only
// within its session. So the program gets a session of its own, which has that nice value too. The shim and the
// helpers keep their priority.

// maxNice is the lowest priority.
const maxNice = 19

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
	if priority, err := unix.Getpriority(unix.PRIO_PROCESS, 0); err == nil {
		ownNice := 20 - priority // the system call returns 20 - nice
		_ = unix.Setpriority(unix.PRIO_PGRP, pid, min(ownNice+nice, maxNice))
	}
	if f, err := openAutogroup(*attr.Sys.PidFD); err == nil {
		go setAutogroupNice(f, nice)
	}
	return pid, nil
}

// openAutogroup opens the autogroup file of a process, whose pid in /proc may be that of an outer PID namespace.
func openAutogroup(pidfd int) (*os.File, error) {
	info, err := os.ReadFile("/proc/self/fdinfo/" + strconv.Itoa(pidfd))
	if err != nil {
		return nil, err
	}

	var pid int
	_, rest, _ := strings.Cut(string(info), "\nPid:")
	if _, err := fmt.Sscan(rest, &pid); err != nil {
		return nil, err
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
