//go:build linux && amd64

package main

import (
	"cmp"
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

type launch struct {
	Path     string
	User     *syscall.Credential
	Terminal bool
	First    bool // the process is the first of its namespace
	Init     bool // the launcher stays, and the program is its child
	Limits   container.Limits
	Cgroup   string // applies Limits.Pids
}

// startLauncher starts a command through the launcher, and returns when the program runs.
func startLauncher(cmd *exec.Cmd, l launch) error {
	l.Path = cmd.Path
	l.User = cmd.SysProcAttr.Credential
	l.Terminal = cmd.SysProcAttr.Setctty
	order, err := json.Marshal(l)
	if err != nil {
		return err
	}
	failures, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer failures.Close()
	cmd.Path = container.AgentPath
	cmd.Args = append([]string{launcherName}, cmd.Args...)
	cmd.Env = append(cmd.Env, launchVariable+"="+string(order))
	cmd.SysProcAttr.Credential = nil
	cmd.ExtraFiles = []*os.File{w}
	if err := cmp.Or(cmd.Start(), w.Close()); err != nil {
		return err
	}
	return awaitLaunch(cmd, failures)
}

// awaitLaunch returns when the program runs, or its launcher has failed.
func awaitLaunch(cmd *exec.Cmd, failures io.Reader) error {
	if failure, _ := io.ReadAll(failures); len(failure) > 0 {
		_ = cmd.Wait() // a namespace can't end while it has a zombie
		return fmt.Errorf("%s: %w", failure[1:], syscall.Errno(failure[0]))
	}
	return nil
}

// runLauncher executes the program, and returns only after a failure.
func runLauncher() {
	lockThreadForProgram() // each thread has its own capabilities
	syscall.CloseOnExec(failureFile)
	step, err := launchProgram()
	errno := syscall.EINVAL
	errors.As(err, &errno)
	_, _ = unix.Write(failureFile, append([]byte{byte(errno)}, step...))
}

// readOrder returns the launch, with the arguments and the environment of its program.
func readOrder() (l launch, argv, env []string, err error) {
	if len(os.Args) == 1 {
		return awaitOrder()
	}
	err = cmp.Or(json.Unmarshal([]byte(os.Getenv(launchVariable)), &l), os.Unsetenv(launchVariable))
	return l, os.Args[1:], os.Environ(), err
}

func launchProgram() (failedStep string, err error) {
	l, args, environ, err := readOrder()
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
	for resource, limit := range l.Limits.Resources {
		if err := syscall.Setrlimit(resource, &limit); err != nil {
			return fmt.Sprintf("set a limit to %d:%d", int64(limit.Cur), int64(limit.Max)), err
		}
	}
	for capability := range uintptr(64) {
		if l.Limits.DroppedCapabilities&(1<<capability) != 0 {
			if err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0); err != nil && err != unix.EINVAL { // EINVAL: no such capability
				return "drop capabilities", err
			}
		}
	}
	if l.Limits.NoNewPrivileges {
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			return "forbid new privileges", err
		}
	}
	var members *os.File
	if l.Limits.Pids != 0 {
		if members, err = os.OpenFile(l.Cgroup+"/cgroup.procs", os.O_WRONLY, 0); err != nil {
			return "open the cgroup " + l.Cgroup, err
		}
	}
	if err := changeUserOfThread(l.User); err != nil {
		return "change the user", err
	}
	if members == nil {
		return l.Path, syscall.Exec(l.Path, args, environ)
	}
	path, pathErr := syscall.BytePtrFromString(l.Path)
	argv, argvErr := syscall.SlicePtrFromStrings(args)
	env, envErr := syscall.SlicePtrFromStrings(environ)
	if err := cmp.Or(pathErr, argvErr, envErr); err != nil {
		return l.Path, err
	}
	defer members.Close()
	joined, errno := joinAndExec(members.Fd(), path, &argv[0], &env[0])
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
	self := byte('0')
	if _, _, errno = syscall.RawSyscall(syscall.SYS_WRITE, members, uintptr(unsafe.Pointer(&self)), 1); errno != 0 {
		return false, errno
	}
	_, _, errno = syscall.RawSyscall(syscall.SYS_EXECVE, uintptr(unsafe.Pointer(path)), uintptr(unsafe.Pointer(argv)), uintptr(unsafe.Pointer(env)))
	return true, errno
}

// changeUserOfThread is enough before an exec, which ends the other threads. becomeUser must interrupt each of them.
func changeUserOfThread(u *syscall.Credential) error {
	_, _, groups := syscall.RawSyscall(syscall.SYS_SETGROUPS, uintptr(len(u.Groups)), uintptr(unsafe.Pointer(unsafe.SliceData(u.Groups))), 0)
	_, _, gid := syscall.RawSyscall(syscall.SYS_SETGID, uintptr(u.Gid), 0, 0)
	_, _, uid := syscall.RawSyscall(syscall.SYS_SETUID, uintptr(u.Uid), 0, 0)
	if errno := cmp.Or(groups, gid, uid); errno != 0 {
		return errno
	}
	return nil
}

func becomeUser(u *syscall.Credential) error {
	var groups []int
	for _, g := range u.Groups {
		groups = append(groups, int(g))
	}
	return cmp.Or(syscall.Setgroups(groups), syscall.Setgid(int(u.Gid)), syscall.Setuid(int(u.Uid)))
}

// runInit starts the program through a second launcher, forwards signals to it, reaps all processes, and exits with its code.
func runInit(l launch) (failedStep string, err error) {
	signals := make(chan os.Signal, 64)
	signal.Notify(signals)
	l.First = false
	l.Init = false
	order, _ := json.Marshal(l) // it was JSON before
	child, err := syscall.ForkExec(container.AgentPath, append([]string{launcherName}, os.Args[1:]...), &syscall.ProcAttr{
		Env: append(os.Environ(), launchVariable+"="+string(order)), Files: []uintptr{0, 1, 2, failureFile},
		Sys: &syscall.SysProcAttr{Setpgid: true, Foreground: l.Terminal},
	})
	if err != nil {
		return "start the program", err
	}
	_ = os.WriteFile("/proc/1/comm", []byte(initName), 0)
	if err := becomeUser(l.User); err != nil { // so that the program can send signals to process 1
		return "change the user", err
	}
	unix.Close(failureFile)
	for {
		if s := (<-signals).(syscall.Signal); s != unix.SIGCHLD && s != unix.SIGURG { // Go's runtime sends itself SIGURG
			_ = unix.Kill(child, s)
		}
		var status unix.WaitStatus
		for pid := 1; pid > 0; {
			if pid, _ = unix.Wait4(-1, &status, unix.WNOHANG, nil); pid == child && status.Signaled() {
				os.Exit(128 + int(status.Signal()))
			} else if pid == child {
				os.Exit(status.ExitStatus())
			}
		}
	}
}
