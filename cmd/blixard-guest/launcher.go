//go:build linux && amd64

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/container"
)

// The launcher does what must happen between the creation of a process and the start of its program.
const (
	launcherName = "blixard-launcher"
	// initName is the name of a launcher that stays as process 1.
	initName = "blixard-init"
	// launchVariable has the launch in JSON. The arguments of the launcher are those of the program.
	launchVariable = "BLIXARD_LAUNCH"
	// failureFile is the descriptor to which a launcher writes an errno and a text.
	failureFile = 3
)

// launch tells a launcher how to start its program.
type launch struct {
	Path     string
	User     *syscall.Credential
	Terminal bool
	First    bool // the process is the first of its namespace
	Init     bool // the launcher stays, and the program is its child
	Limits   container.Limits
	Cgroup   string // applies Limits.Pids
}

// forCommand returns l with the program, the user and the terminal of a command.
func (l launch) forCommand(cmd *exec.Cmd) launch {
	l.Path = cmd.Path
	l.User = cmd.SysProcAttr.Credential
	l.Terminal = cmd.SysProcAttr.Setctty
	return l
}

// startLauncher starts a command through the launcher, and returns when the program runs.
func startLauncher(cmd *exec.Cmd, l launch) error {
	order, err := json.Marshal(l.forCommand(cmd))
	if err != nil {
		return err
	}
	failures, launcherEnd, err := os.Pipe()
	if err != nil {
		return err
	}
	defer failures.Close()

	cmd.Path = abi.AgentPath
	cmd.Args = append([]string{launcherName}, cmd.Args...)
	cmd.Env = append(cmd.Env, launchVariable+"="+string(order))
	cmd.SysProcAttr.Credential = nil // the launcher needs root, and changes the user itself
	cmd.ExtraFiles = []*os.File{launcherEnd}

	// Only the launcher may keep its end open, or awaitLaunch would never read the end of the pipe.
	startErr := cmd.Start()
	closeErr := launcherEnd.Close()
	if startErr != nil {
		return startErr
	}
	if closeErr != nil {
		return closeErr
	}
	return awaitLaunch(cmd, failures)
}

// awaitLaunch returns when the program runs, or its launcher has failed. A successful exec closes failureFile
// without a report.
func awaitLaunch(cmd *exec.Cmd, failures io.Reader) error {
	report, _ := io.ReadAll(failures)
	if len(report) == 0 {
		return nil
	}

	_ = cmd.Wait() // a namespace can't end while it has a zombie
	errno := syscall.Errno(report[0])
	failedStep := report[1:]
	return fmt.Errorf("%s: %w", failedStep, errno)
}

// runLauncher executes the program, and returns only after a failure.
func runLauncher() {
	lockThreadForProgram() // each thread has its own capabilities
	syscall.CloseOnExec(failureFile)
	failedStep, err := launchProgram()

	errno, ok := errors.AsType[syscall.Errno](err)
	if !ok {
		errno = syscall.EINVAL
	}
	report := append([]byte{byte(errno)}, failedStep...)
	_, _ = unix.Write(failureFile, report) // there is no other way to report a failure
}

// readOrder returns the launch, with the arguments and the environment of its program.
func readOrder() (l launch, argv, env []string, err error) {
	if isStandby := len(os.Args) == 1; isStandby {
		return awaitOrder()
	}

	if err := json.Unmarshal([]byte(os.Getenv(launchVariable)), &l); err != nil {
		return launch{}, nil, nil, err
	}
	if err := os.Unsetenv(launchVariable); err != nil {
		return launch{}, nil, nil, err
	}
	return l, os.Args[1:], os.Environ(), nil
}

// launchProgram prepares this process, and executes the program. It returns only after a failure.
func launchProgram() (failedStep string, err error) {
	l, argv, env, err := readOrder()
	if err != nil {
		return "prepare the process", err
	}

	if l.First {
		if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
			return "mount /proc", err
		}
		if l.Terminal {
			_ = unix.Mount("/proc/self/fd/0", "/dev/console", "", unix.MS_BIND, "") // or the console stays the serial port
		}
	}
	if l.Init {
		return runInit(l)
	}
	if failedStep, err := applyLimits(l.Limits); err != nil {
		return failedStep, err
	}

	// The cgroup is opened while this thread is still root, and joined last; see joinAndExec.
	var members *os.File
	if l.Limits.Pids != 0 {
		members, err = os.OpenFile(l.Cgroup+"/cgroup.procs", os.O_WRONLY, 0)
		if err != nil {
			return "open the cgroup " + l.Cgroup, err
		}
	}
	if err := changeUserOfThread(l.User); err != nil {
		return "change the user", err
	}

	if members == nil {
		return l.Path, syscall.Exec(l.Path, argv, env)
	}
	return execInCgroup(l, members, argv, env)
}

// applyLimits applies all limits except Pids to this thread.
func applyLimits(limits container.Limits) (failedStep string, err error) {
	for resource, limit := range limits.Resources {
		if err := syscall.Setrlimit(resource, &limit); err != nil {
			return fmt.Sprintf("set a limit to %d:%d", int64(limit.Cur), int64(limit.Max)), err
		}
	}

	const capabilityBits = 64
	for capability := range uintptr(capabilityBits) {
		if limits.DroppedCapabilities&(1<<capability) == 0 {
			continue
		}
		err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0)
		if err != nil && err != unix.EINVAL { // EINVAL: no such capability
			return "drop capabilities", err
		}
	}

	if limits.NoNewPrivileges {
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			return "forbid new privileges", err
		}
	}
	return "", nil
}

// execInCgroup converts the arguments for joinAndExec, which must not allocate. members is the cgroup's cgroup.procs.
func execInCgroup(l launch, members *os.File, argv, env []string) (failedStep string, err error) {
	defer members.Close() // also keeps the descriptor from being collected

	rawPath, err := syscall.BytePtrFromString(l.Path)
	if err != nil {
		return l.Path, err
	}
	rawArgv, err := syscall.SlicePtrFromStrings(argv)
	if err != nil {
		return l.Path, err
	}
	rawEnv, err := syscall.SlicePtrFromStrings(env)
	if err != nil {
		return l.Path, err
	}

	joined, errno := joinAndExec(members.Fd(), rawPath, &rawArgv[0], &rawEnv[0])
	if !joined {
		return "join the cgroup " + l.Cgroup, errno
	}
	return l.Path, errno
}

// joinAndExec moves this process to a cgroup, and executes a program. Go's runtime crashes if the limit of that cgroup
// denies it a thread. So the runtime must not preempt this function, which nosplit prevents.
//
//go:nosplit
func joinAndExec(members uintptr, path *byte, argv, env **byte) (joined bool, errno syscall.Errno) {
	self := byte('0') // in cgroup.procs, 0 stands for the writer
	_, _, errno = syscall.RawSyscall(syscall.SYS_WRITE, members, uintptr(unsafe.Pointer(&self)), 1)
	if errno != 0 {
		return false, errno
	}

	_, _, errno = syscall.RawSyscall(syscall.SYS_EXECVE,
		uintptr(unsafe.Pointer(path)), uintptr(unsafe.Pointer(argv)), uintptr(unsafe.Pointer(env)))
	return true, errno
}

// changeUserOfThread changes the user of only this thread. That is enough before an exec, which ends the other
// threads. becomeUser must interrupt each of them.
func changeUserOfThread(user *syscall.Credential) error {
	groups := unsafe.SliceData(user.Groups)
	if _, _, errno := syscall.RawSyscall(syscall.SYS_SETGROUPS, uintptr(len(user.Groups)), uintptr(unsafe.Pointer(groups)), 0); errno != 0 {
		return errno
	}
	if _, _, errno := syscall.RawSyscall(syscall.SYS_SETGID, uintptr(user.Gid), 0, 0); errno != 0 {
		return errno
	}
	if _, _, errno := syscall.RawSyscall(syscall.SYS_SETUID, uintptr(user.Uid), 0, 0); errno != 0 {
		return errno
	}
	return nil
}

// becomeUser changes the user of all threads.
func becomeUser(user *syscall.Credential) error {
	var groups []int
	for _, gid := range user.Groups {
		groups = append(groups, int(gid))
	}

	if err := syscall.Setgroups(groups); err != nil {
		return err
	}
	if err := syscall.Setgid(int(user.Gid)); err != nil {
		return err
	}
	return syscall.Setuid(int(user.Uid))
}

// runInit starts the program through a second launcher, forwards signals to it, reaps all processes, and exits with its code.
func runInit(l launch) (failedStep string, err error) {
	signals := make(chan os.Signal, 64)
	signal.Notify(signals)

	child, err := startSecondLauncher(l)
	if err != nil {
		return "start the program", err
	}
	_ = os.WriteFile("/proc/1/comm", []byte(initName), 0) // only for ps
	if err := becomeUser(l.User); err != nil {            // so that the program can send signals to process 1
		return "change the user", err
	}
	_ = unix.Close(failureFile) // from now on, only the second launcher can report a failure

	for {
		received := (<-signals).(syscall.Signal)
		if received != unix.SIGCHLD && received != unix.SIGURG { // Go's runtime sends itself SIGURG
			_ = unix.Kill(child, received) // the program may have exited
		}
		if code, hasExited := reapChildren(child); hasExited {
			os.Exit(code)
		}
	}
}

// startSecondLauncher starts the launcher that becomes the program of an init, and returns its process id.
func startSecondLauncher(l launch) (int, error) {
	l.First = false
	l.Init = false
	order, _ := json.Marshal(l) // it was JSON before

	argv := append([]string{launcherName}, os.Args[1:]...)
	return syscall.ForkExec(abi.AgentPath, argv, &syscall.ProcAttr{
		Env:   append(os.Environ(), launchVariable+"="+string(order)),
		Files: []uintptr{0, 1, 2, failureFile},
		Sys:   &syscall.SysProcAttr{Setpgid: true, Foreground: l.Terminal},
	})
}

// reapChildren reaps the processes that have exited. If program is among them, the result is its exit code, which
// for a signal is 128 plus the number of the signal, as in a shell.
func reapChildren(program int) (code int, hasExited bool) {
	const anyChild = -1
	for {
		var status unix.WaitStatus
		pid, _ := unix.Wait4(anyChild, &status, unix.WNOHANG, nil)
		if pid <= 0 {
			return 0, false
		}
		if pid != program {
			continue
		}

		if status.Signaled() {
			return 128 + int(status.Signal()), true
		}
		return status.ExitStatus(), true
	}
}
