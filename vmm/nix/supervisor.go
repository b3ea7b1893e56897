package nix

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
)

// supervisorName is the argv[0] that makes this program a supervisor, which runs one nix and ends all its
// descendants.
//
// Killing the process group would miss Nix's builders, which have their own sessions. Cgroups and
// PID namespaces are not always available, and can break Nix's sandbox, which looks up pids in
// /proc.
//
//	argv: KEEPER MEMORY-MIB PROGRAM ARGUMENTS...
//	fd 3: a pipe from the daemon, which never writes to it
//	fd 4: the lock of the builder's directory
//
// The pipe closes when the daemon cancels the command or exits. Then, or on a signal, the supervisor
// sends nix SIGTERM so that it cleans up, and later SIGKILL. As a subreaper, the supervisor adopts all
// orphans, and kills them before it exits.
const supervisorName = "blixard-nix-keeper"

const (
	cancelFD = 3
	guardFD  = 4
	// stopGrace is how long nix may take to clean up.
	stopGrace = 2 * time.Second
	// killTimeout is how long killed processes may take to exit.
	killTimeout = 5 * time.Second
	// codeSignal is added to the signal that ended nix.
	codeSignal = 128
	// codeExec is the exit code if nix could not be executed.
	codeExec = 126
	// oomScoreAdj makes the OOM killer choose nix and its builders before any VM that is within its reservation.
	oomScoreAdj = "1000"
)

// Any program that imports this package can act as a supervisor, without changes to its main.
func init() {
	if len(os.Args) > 2 && os.Args[0] == supervisorName {
		runtime.LockOSThread() // Pdeathsig follows the thread that starts nix
		os.Exit(runSupervisor(os.Args[1], os.Args[2:]))
	}

	if len(os.Args) == 2 && os.Args[1] == tunnelArgument {
		if err := runTunnel(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

// runSupervisor runs argv with a memory limit in MiB, or "0" for none, and returns the supervisor's exit code.
func runSupervisor(memory string, argv []string) int {
	const limitBits = 40 // so that the limit in bytes does not overflow
	limitMiB, err := strconv.ParseUint(memory, 10, limitBits)
	if err != nil {
		return failExec(fmt.Errorf("read the memory limit: %w", err))
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return failExec(fmt.Errorf("become the reaper of its descendants: %w", err))
	}
	unix.CloseOnExec(cancelFD)
	unix.CloseOnExec(guardFD)

	program, err := exec.LookPath(argv[0])
	if err != nil {
		return failExec(err)
	}
	if err := confineSupervisor(); err != nil {
		return failExec(err)
	}

	cancelled := watchForCancel()
	pid, err := startNix(withMemoryLimit(limitMiB, append([]string{program}, argv[1:]...)))
	if err != nil {
		return failExec(fmt.Errorf("execute %s: %w", program, err))
	}

	var ended atomic.Bool
	go func() {
		<-cancelled
		stopNix(pid, &ended)
	}()
	code := waitForNix(pid, &ended)

	// Nix has exited, so close the supervisor's copies of its pipes before the cleanup.
	for _, fd := range []int{unix.Stdin, unix.Stdout, unix.Stderr} {
		_ = unix.Close(fd)
	}
	killAll()
	return code
}

// watchForCancel returns a channel that receives on a signal, or when the daemon's pipe closes.
func watchForCancel() <-chan os.Signal {
	cancelled := make(chan os.Signal, 2)
	signal.Notify(cancelled, unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM)

	go func() {
		pipe := os.NewFile(cancelFD, "cancel")
		_, _ = pipe.Read(make([]byte, 1)) // the daemon never writes, so any result is the end
		cancelled <- unix.SIGTERM
	}()
	return cancelled
}

// startNix starts nix as a child that does not outlive this thread, and returns its pid.
func startNix(argv []string) (int, error) {
	// The child inherits the score, so the supervisor raises its own during the fork. Nix also runs if that fails.
	const scoreFile = "/proc/self/oom_score_adj"
	ownScore, _ := os.ReadFile(scoreFile)
	_ = os.WriteFile(scoreFile, []byte(oomScoreAdj), 0)
	defer func() { _ = os.WriteFile(scoreFile, ownScore, 0) }()

	return syscall.ForkExec(argv[0], argv, &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL},
	})
}

// withMemoryLimit returns a command that runs argv with a limited address space, unless mib is 0. The limit must precede
// the start of Nix, which since 2.36 reserves many gigabytes if it finds none.
func withMemoryLimit(mib uint64, argv []string) []string {
	if mib == 0 {
		return argv
	}
	return append([]string{"/bin/sh", "-c", fmt.Sprintf(`ulimit -v %d && exec "$@"`, mib<<10), "sh"}, argv...)
}

// stopNix sends SIGTERM, and after stopGrace SIGKILL.
func stopNix(pid int, ended *atomic.Bool) {
	for _, sig := range []unix.Signal{unix.SIGTERM, unix.SIGKILL} {
		if !ended.Load() { // the pid cannot be reused until nix is reaped
			_ = unix.Kill(pid, sig) // nix may have just exited
		}
		time.Sleep(stopGrace)
	}
}

func failExec(err error) int {
	fmt.Fprintln(os.Stderr, "cannot run nix:", err)
	return codeExec
}

// waitForNix waits for nix to exit, and returns its exit code.
func waitForNix(pid int, ended *atomic.Bool) int {
	// WNOWAIT lets ended become true before the pid can be reused. Wait4 reports any error again.
	var info unix.Siginfo
	_ = retryInterrupted(func() error {
		return unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WNOWAIT, nil)
	})
	ended.Store(true)

	var status unix.WaitStatus
	err := retryInterrupted(func() error {
		_, err := unix.Wait4(pid, &status, 0, nil)
		return err
	})
	if err != nil {
		return failExec(fmt.Errorf("wait for its exit: %w", err))
	}

	if status.Signaled() {
		return codeSignal + int(status.Signal())
	}
	return status.ExitStatus()
}

func retryInterrupted(call func() error) error {
	for {
		if err := call(); err != unix.EINTR {
			return err
		}
	}
}

// killAll kills and reaps all descendants of the supervisor. It repeats that, because they may fork meanwhile.
func killAll() {
	deadline := time.Now().Add(killTimeout)
	for time.Now().Before(deadline) {
		if hasChildren := reapExited(); !hasChildren {
			return
		}

		for _, pid := range descendantsOf(os.Getpid()) {
			_ = unix.Kill(pid, unix.SIGKILL) // the next round finds a survivor
		}
		time.Sleep(2 * time.Millisecond)
	}
}

// reapExited reaps the children that have exited, and reports whether others may be left.
func reapExited() (hasChildren bool) {
	for {
		pid, err := unix.Wait4(-1, nil, unix.WNOHANG, nil)
		switch {
		case err == unix.ECHILD:
			return false
		case err == unix.EINTR:
			continue
		case err != nil, pid == 0:
			return true
		}
	}
}

// descendantsOf returns the children of a process, their children, and so on.
func descendantsOf(root int) []int {
	children := map[int][]int{}
	for pid, stat := range procfile.ReadProcesses() {
		children[stat.Parent] = append(children[stat.Parent], pid)
	}

	// The list grows while the loop walks it.
	pids := children[root]
	for i := 0; i < len(pids); i++ {
		pids = append(pids, children[pids[i]]...)
	}
	return pids
}
