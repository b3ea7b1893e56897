package shimproc

import (
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// stepRunner is an init process that runs steps around its program. The process forks only from its first
// thread.
type stepRunner struct {
	steps   *shim.Steps
	user    *shim.User
	nice    int // of the program
	signals chan os.Signal

	main, stop int              // pids; 0: none
	beside     map[int][]string // what runs beside the program, by pid
}

// reaped is stepRunner.main after the end of the program.
const reaped = -1

const (
	defaultStepTimeout = 60 * time.Second
	socketPollInterval = 20 * time.Millisecond
	// helperExitGrace is how long the program may outlive a helper. When both end together, either end
	// can be seen first.
	helperExitGrace = 5 * time.Second
)

func newStepRunner(steps *shim.Steps, user *shim.User, nice int) *stepRunner {
	s := &stepRunner{steps: steps, user: user, nice: nice, signals: make(chan os.Signal, 64)}
	signal.Notify(s.signals, append(forwardedSignals, unix.SIGCHLD)...)
	return s
}

// run reports the end of the program to the shim, and returns the exit code of init.
func (s *stepRunner) run(argv []string) int {
	// Adopt orphans also without a namespace.
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	raiseLimits()
	reportToShim([]byte("started"))
	end := s.runSteps(argv)
	s.finishHelpers()
	if unix.Getpid() != 1 {
		killChildren()
	}
	reportEnd(end)
	return 0
}

// runSteps runs the steps and the program, and returns how the program ended.
func (s *stepRunner) runSteps(argv []string) shim.Status {
	for _, step := range s.steps.Before {
		if end := s.runStep(step); end != nil {
			return *end
		}
	}
	if end := s.startHelpers(); end != nil {
		return *end
	}

	var err error
	s.main, err = s.startChild(argv, s.user, nil)
	if err != nil {
		return s.reportFailure(argv, err.Error())
	}
	for {
		child, end := s.awaitChild(nil)
		if end != nil {
			return *end
		}
		if child.helper != nil {
			return s.awaitAfterHelper(child.helper, child.status)
		}
	}
}

// finishHelpers gives the helpers Steps.FinishSeconds to end, if the program has ended.
func (s *stepRunner) finishHelpers() {
	if s.steps.FinishSeconds == 0 || s.main != reaped {
		return
	}
	for pid := range s.beside {
		_ = unix.Kill(pid, unix.SIGTERM) // not reaped yet, so the pid is valid
	}

	timeout := time.NewTimer(time.Duration(s.steps.FinishSeconds) * time.Second)
	defer timeout.Stop()
	for len(s.beside) > 0 {
		if child, _ := s.awaitChild(timeout.C); child == nil {
			return
		}
	}
}

// awaitAfterHelper waits briefly for the program after a helper has ended. A program that continues counts as
// failed: without virtiofsd, a guest would hang permanently.
func (s *stepRunner) awaitAfterHelper(argv []string, st shim.Status) shim.Status {
	timeout := time.NewTimer(helperExitGrace)
	defer timeout.Stop()
	if s.steps.FinishSeconds > 0 && st != (shim.Status{}) { // the guest must not continue with errors of its disk
		timeout.Reset(0)
	}
	for {
		child, end := s.awaitChild(timeout.C)
		switch {
		case end != nil:
			return *end
		case child == nil:
			return s.reportFailure(argv, "the process ended with "+describeStatus(st)+shim.WhileItRan)
		}
	}
}

// runStep runs one step to its end, and returns nil if it succeeded.
func (s *stepRunner) runStep(argv []string) *shim.Status {
	pid, err := s.startChild(argv, nil, openNull)
	if err != nil {
		return s.failureStatus(argv, err.Error())
	}

	timeout := time.NewTimer(s.stepTimeout())
	defer timeout.Stop()
	for {
		child, end := s.awaitChild(timeout.C)
		switch {
		case end != nil:
			return end
		case child == nil:
			return s.failureStatus(argv, fmt.Sprintf("the process has not ended after %v", s.stepTimeout()))
		case child.pid != pid: // not the step, so keep waiting
		case child.status == shim.Status{}:
			return nil
		default:
			return s.failureStatus(argv, "the process ended with "+describeStatus(child.status))
		}
	}
}

// startHelpers starts the helpers, and returns nil once all their sockets exist.
func (s *stepRunner) startHelpers() *shim.Status {
	if len(s.steps.Beside) == 0 {
		return nil
	}
	for _, p := range s.steps.Sockets { // left by an earlier start
		if isSocket(p) {
			_ = os.Remove(p)
		}
	}

	s.beside = map[int][]string{}
	for _, argv := range s.steps.Beside {
		pid, err := s.startChild(argv, nil, openNull)
		if err != nil {
			return s.failureStatus(argv, err.Error())
		}
		s.beside[pid] = argv
	}

	poll := time.NewTicker(socketPollInterval)
	defer poll.Stop()
	deadline := time.Now().Add(s.stepTimeout())
	for {
		child, end := s.awaitChild(poll.C)
		switch {
		case end != nil:
			return end
		case child != nil && child.helper != nil:
			return s.failureStatus(child.helper, "the process ended with "+describeStatus(child.status))
		}

		missing := ""
		for _, p := range s.steps.Sockets {
			if !isSocket(p) {
				missing = p
			}
		}
		if missing == "" {
			return nil
		}
		if time.Now().After(deadline) {
			return s.failureStatus(s.steps.Beside[0], fmt.Sprintf("the socket %s does not exist after %v", missing, s.stepTimeout()))
		}
	}
}

// childExit is a child that was reaped.
type childExit struct {
	pid    int
	status shim.Status
	helper []string // the command, if the child ran beside the program
}

// awaitChild handles signals until a child ends, or the timer fires (nil, nil). A status means that the
// program has ended, or was stopped before its start.
func (s *stepRunner) awaitChild(timer <-chan time.Time) (*childExit, *shim.Status) {
	for {
		var ws unix.WaitStatus
		pid, err := unix.Wait4(-1, &ws, unix.WNOHANG, nil)
		if err == nil && pid > 0 {
			st := statusOf(ws)
			switch pid {
			case s.main:
				s.main = reaped
				return nil, &st
			case s.stop:
				s.stop = 0
			}
			helper := s.beside[pid]
			delete(s.beside, pid)
			return &childExit{pid, st, helper}, nil
		}

		select {
		case <-timer:
			return nil, nil
		case sig := <-s.signals:
			if end := s.handleSignal(sig.(syscall.Signal)); end != nil {
				return nil, end
			}
		}
	}
}

// handleSignal forwards a signal to the program, or starts the step Stop.
func (s *stepRunner) handleSignal(sig syscall.Signal) *shim.Status {
	switch {
	case sig == unix.SIGCHLD: // awaitChild reaps the child
	case s.main == 0 && (sig == unix.SIGTERM || sig == unix.SIGINT):
		return &shim.Status{Signal: int(sig)}
	case s.main == 0, s.main == reaped: // there is no program to forward it to
	case sig != unix.SIGTERM || len(s.steps.Stop) == 0:
		_ = unix.Kill(s.main, sig) // not reaped yet, so the pid is valid
	case s.stop == 0:
		var err error
		s.stop, err = s.startChild(s.steps.Stop, s.user, openIdlePipe, "MAINPID="+strconv.Itoa(s.main))
		if err != nil {
			s.reportFailure(s.steps.Stop, err.Error())
		}
	}
	return nil
}

// startChild starts a child with the same console, which ends when init does. Without openStdin, the
// child is the program, and gets the standard input of init.
func (s *stepRunner) startChild(argv []string, user *shim.User, openStdin func() (int, error), more ...string) (int, error) {
	attr := &syscall.ProcAttr{Env: append(os.Environ(), more...), Files: []uintptr{0, 1, 2}}
	attr.Sys = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	path := argv[0]
	if path == shim.Self {
		argv = append([]string{Name}, argv[1:]...)
	} else if p, ok := s.steps.Programs[path]; ok {
		fd, err := openExecutable(p)
		if err != nil {
			return 0, err
		}
		defer unix.Close(fd)
		path = "/proc/self/fd/" + strconv.Itoa(fd)
	}

	if openStdin == nil {
		return forkProgram(user, s.nice, path, argv, attr)
	}
	stdin, err := openStdin()
	if err != nil {
		return 0, err
	}
	defer unix.Close(stdin)
	attr.Files[0] = uintptr(stdin)
	return forkAs(user, path, argv, attr)
}

// openExecutable opens the executable of a process, and not that of a later process with its pid.
func openExecutable(p shim.Process) (int, error) {
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/exe", p.PID), unix.O_PATH|unix.O_CLOEXEC, 0)
	if vmdir.Alive(p) {
		return fd, os.NewSyscallError("open the executable", err)
	}
	if err == nil {
		_ = unix.Close(fd)
	}
	return -1, fmt.Errorf("the process %d, which has the program, has ended", p.PID)
}

func (s *stepRunner) stepTimeout() time.Duration {
	if n := s.steps.Seconds; n != 0 {
		return time.Duration(n) * time.Second
	}
	return defaultStepTimeout
}

// reportFailure writes the failure of a step to the console.
func (s *stepRunner) reportFailure(argv []string, why string) shim.Status {
	prefix := shim.StepSays
	if s.main > 0 { // a guest may be in the middle of a line
		prefix = "\n" + prefix
	}
	_, _ = os.Stderr.WriteString(prefix + stepName(argv) + " failed: " + strings.TrimSpace(why) + "\n")
	return shim.Status{Code: shim.StepFailed}
}

// stepName returns the name of a step's program, without a wrapper such as -share.
func stepName(argv []string) string {
	if i := slices.Index(argv, "--"); argv[0] == shim.Self && i > 0 && i+1 < len(argv) {
		argv = argv[i+1:]
	}
	return filepath.Base(argv[0])
}

func (s *stepRunner) failureStatus(argv []string, why string) *shim.Status {
	end := s.reportFailure(argv, why)
	return &end
}

func describeStatus(s shim.Status) string {
	if s.Signal != 0 {
		return fmt.Sprintf("signal %d", s.Signal)
	}
	return fmt.Sprintf("exit code %d", s.Code)
}

func isSocket(path string) bool {
	st, err := os.Lstat(path)
	return err == nil && st.Mode()&os.ModeSocket != 0
}

// raiseLimits raises the resource limits to those of microvm.nix's units, as far as permitted.
func raiseLimits() {
	const files = 1048576
	var l syscall.Rlimit
	err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: files, Max: files})
	if err != nil && syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l) == nil {
		_ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: min(files, l.Max), Max: l.Max})
	}

	infinity := ^uint64(0)
	_ = syscall.Setrlimit(unix.RLIMIT_MEMLOCK, &syscall.Rlimit{Cur: infinity, Max: infinity})
}

// killChildren kills all descendants when there is no namespace. Orphans become our children, and
// are killed in the next round.
func killChildren() {
	me := " " + strconv.Itoa(unix.Getpid()) + " "
	for {
		stats, _ := filepath.Glob("/proc/[0-9]*/stat")
		for _, file := range stats {
			b, err := os.ReadFile(file)
			if err != nil {
				continue
			}
			// After the name, which is in parentheses: state, and parent.
			nameEnd := strings.LastIndexByte(string(b), ')')
			isChild := nameEnd > 0 && len(b) > nameEnd+4 && strings.HasPrefix(string(b[nameEnd+3:]), me)
			if isChild {
				if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(file))); err == nil {
					_ = unix.Kill(pid, unix.SIGKILL) // the child may have ended
				}
			}
		}

		var ws unix.WaitStatus
		if _, err := unix.Wait4(-1, &ws, 0, nil); err == unix.ECHILD {
			return
		}
	}
}
