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

	"github.com/blixard/blixard/vmm/procfile"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// stepRunner is an init process that runs steps around its program. The process forks only from its first
// thread.
//
// Several methods return a *shim.Status. If that is not nil, the VM ends with this status.
type stepRunner struct {
	steps   *shim.Steps
	user    *shim.User
	nice    int // of the program
	signals chan os.Signal

	main     int              // the pid of the program; 0 before its start, and reaped after its end
	sidecars map[int][]string // the commands of the running helpers, by pid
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
	reportToShim([]byte(initStarted))

	end := s.runSteps(argv)

	s.finishHelpers()
	hasNamespace := unix.Getpid() == 1
	if !hasNamespace {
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
	s.main, err = s.startProgram(argv)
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

	for pid := range s.sidecars {
		_ = unix.Kill(pid, unix.SIGTERM) // not reaped yet, so the pid is valid
	}

	timeout, cancel := afterRunning(time.Duration(s.steps.FinishSeconds) * time.Second)
	defer cancel()
	for len(s.sidecars) > 0 {
		if child, _ := s.awaitChild(timeout); child == nil {
			return // the timeout
		}
	}
}

// awaitAfterHelper waits briefly for the program after a helper has ended. A program that continues counts as
// failed: without virtiofsd, a guest would hang permanently.
func (s *stepRunner) awaitAfterHelper(argv []string, helperStatus shim.Status) shim.Status {
	// A helper that needs time to finish serves a disk, and the guest must not continue with errors of its disk.
	grace := helperExitGrace
	if s.steps.FinishSeconds > 0 && !succeeded(helperStatus) {
		grace = 0
	}

	timeout, cancel := afterRunning(grace)
	defer cancel()
	for {
		child, end := s.awaitChild(timeout)
		switch {
		case end != nil:
			return *end
		case child == nil: // the timeout
			return s.reportFailure(argv, "the process ended with "+describeStatus(helperStatus)+shim.WhileItRan)
		}
	}
}

// runStep runs one step to its end, and returns nil if it succeeded.
func (s *stepRunner) runStep(argv []string) *shim.Status {
	pid, err := s.startStep(argv)
	if err != nil {
		return s.failureStatus(argv, err.Error())
	}

	timeout, cancel := afterRunning(s.stepTimeout())
	defer cancel()
	for {
		child, end := s.awaitChild(timeout)
		switch {
		case end != nil:
			return end
		case child == nil:
			return s.failureStatus(argv, fmt.Sprintf("the process has not ended after %v", s.stepTimeout()))
		case child.pid != pid:
			continue // an orphan
		case succeeded(child.status):
			return nil
		default:
			return s.failureStatus(argv, "the process ended with "+describeStatus(child.status))
		}
	}
}

// startHelpers starts the helpers, and returns nil once all their sockets exist.
func (s *stepRunner) startHelpers() *shim.Status {
	if len(s.steps.Sidecars) == 0 {
		return nil
	}

	for _, path := range s.steps.Sockets {
		if isSocket(path) { // left by an earlier start
			_ = os.Remove(path)
		}
	}

	s.sidecars = map[int][]string{}
	for _, argv := range s.steps.Sidecars {
		pid, err := s.startStep(argv)
		if err != nil {
			return s.failureStatus(argv, err.Error())
		}
		s.sidecars[pid] = argv
	}
	return s.awaitSockets()
}

// awaitSockets returns nil once the helpers have created all their sockets.
func (s *stepRunner) awaitSockets() *shim.Status {
	poll := time.NewTicker(socketPollInterval)
	defer poll.Stop()

	timeout, cancel := afterRunning(s.stepTimeout())
	defer cancel()
	for {
		child, end := s.awaitChild(poll.C)
		switch {
		case end != nil:
			return end
		case child != nil && child.helper != nil:
			return s.failureStatus(child.helper, "the process ended with "+describeStatus(child.status))
		}

		missing := s.missingSocket()
		if missing == "" {
			return nil
		}
		if len(timeout) > 0 {
			why := fmt.Sprintf("the socket %s does not exist after %v", missing, s.stepTimeout())
			return s.failureStatus(s.steps.Sidecars[0], why)
		}
	}
}

// missingSocket returns the last of the sockets that does not exist yet, or "".
func (s *stepRunner) missingSocket() string {
	missing := ""
	for _, path := range s.steps.Sockets {
		if !isSocket(path) {
			missing = path
		}
	}
	return missing
}

// childExit is a child that was reaped.
type childExit struct {
	pid    int
	status shim.Status
	helper []string // the command, if the child ran beside the program
}

// awaitChild handles signals until one of three things happens:
//
//   - The program ends, or is stopped before its start. Then end is set.
//   - Another child ends. Then child is set.
//   - The timer fires. Then both are nil.
func (s *stepRunner) awaitChild(timer <-chan time.Time) (child *childExit, end *shim.Status) {
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if err == nil && pid > 0 {
			return s.recordReaped(pid, statusOf(status))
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

// recordReaped forgets a child that has ended, and returns the results of awaitChild.
func (s *stepRunner) recordReaped(pid int, status shim.Status) (child *childExit, end *shim.Status) {
	if pid == s.main {
		s.main = reaped
		return nil, &status
	}

	helper := s.sidecars[pid]
	delete(s.sidecars, pid)
	return &childExit{pid: pid, status: status, helper: helper}, nil
}

// handleSignal forwards a signal to the program.
func (s *stepRunner) handleSignal(sig syscall.Signal) *shim.Status {
	if sig == unix.SIGCHLD {
		return nil // awaitChild reaps the child
	}

	asksToEnd := sig == unix.SIGTERM || sig == unix.SIGINT
	if s.main == 0 && asksToEnd {
		return &shim.Status{Signal: int(sig)}
	}
	if s.main == 0 || s.main == reaped {
		return nil // there is no program to forward it to
	}

	_ = unix.Kill(s.main, sig) // not reaped yet, so the pid is valid
	return nil
}

// startProgram starts the program, with the standard input of init.
func (s *stepRunner) startProgram(argv []string) (pid int, err error) {
	path, closePath, err := s.findExecutable(argv[0])
	if err != nil {
		return 0, err
	}
	defer closePath()

	return forkProgram(s.user, s.nice, path, childArgv(argv), stepAttributes())
}

// startStep starts a child other than the program, as the user of init.
func (s *stepRunner) startStep(argv []string) (pid int, err error) {
	path, closePath, err := s.findExecutable(argv[0])
	if err != nil {
		return 0, err
	}
	defer closePath()

	stdin, err := openNull()
	if err != nil {
		return 0, err
	}
	defer unix.Close(stdin)

	attr := stepAttributes()
	attr.Files[0] = uintptr(stdin)
	return forkAs(nil, path, childArgv(argv), attr)
}

// stepAttributes returns the attributes of a child that has the console of init, and ends when init does.
func stepAttributes() *syscall.ProcAttr {
	return &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL},
	}
}

// childArgv replaces a leading shim.Self with Name, by which a daemon's program recognizes that it is a shim.
func childArgv(argv []string) []string {
	if argv[0] != shim.Self {
		return argv
	}
	return append([]string{Name}, argv[1:]...)
}

// findExecutable returns the path to execute for the first word of a command. The path is valid until closePath is called.
func (s *stepRunner) findExecutable(word string) (path string, closePath func(), err error) {
	owner, isOfProcess := s.steps.Programs[word]
	if word == shim.Self || !isOfProcess {
		return word, func() {}, nil
	}

	fd, err := openExecutable(owner)
	if err != nil {
		return "", nil, err
	}
	return "/proc/self/fd/" + strconv.Itoa(fd), func() { _ = unix.Close(fd) }, nil
}

// openExecutable opens the executable of a process, and not that of a later process with its pid.
func openExecutable(p shim.Process) (int, error) {
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/exe", p.PID), unix.O_PATH|unix.O_CLOEXEC, 0)

	// The process is checked after the open, so its pid was not reused before.
	if vmdir.Alive(p) {
		return fd, os.NewSyscallError("open the executable", err)
	}
	if err == nil {
		_ = unix.Close(fd)
	}
	return -1, fmt.Errorf("the process %d, which has the program, has ended", p.PID)
}

// afterRunning is like time.After, but omits the time in which init is suspended with its VM. It counts the ticks of
// a ticker, which drops those that the process misses.
func afterRunning(duration time.Duration) (timeout <-chan time.Time, cancel func()) {
	const tick = 100 * time.Millisecond

	expired := make(chan time.Time, 1)
	cancelled := make(chan struct{})
	go func() {
		ticks := time.Tick(tick)
		for left := duration; left > 0; left -= tick {
			select {
			case <-ticks:
			case <-cancelled:
				return
			}
		}
		expired <- time.Now()
	}()
	return expired, func() { close(cancelled) }
}

func (s *stepRunner) stepTimeout() time.Duration {
	if s.steps.Seconds != 0 {
		return time.Duration(s.steps.Seconds) * time.Second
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
	dashes := slices.Index(argv, "--")
	hasWrappedProgram := dashes > 0 && dashes+1 < len(argv)
	if argv[0] == shim.Self && hasWrappedProgram {
		argv = argv[dashes+1:]
	}
	return filepath.Base(argv[0])
}

// failureStatus is reportFailure for the methods that return a pointer.
func (s *stepRunner) failureStatus(argv []string, why string) *shim.Status {
	end := s.reportFailure(argv, why)
	return &end
}

func succeeded(s shim.Status) bool { return s == shim.Status{} }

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
	raiseFileLimit()

	infinity := ^uint64(0)
	_ = syscall.Setrlimit(unix.RLIMIT_MEMLOCK, &syscall.Rlimit{Cur: infinity, Max: infinity})
}

// raiseFileLimit lets this process and its children open as many files as a service of systemd, as far as permitted.
func raiseFileLimit() {
	const files = 1048576

	err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: files, Max: files})
	if err != nil { // without privileges, only the soft limit can rise
		var limit syscall.Rlimit
		if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) == nil {
			limit.Cur = min(files, limit.Max)
			_ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
		}
	}
}

// killChildren kills all descendants when there is no namespace. Orphans become our children, and
// are killed in the next round.
func killChildren() {
	self := unix.Getpid()
	for {
		for pid, stat := range procfile.ReadProcesses() {
			if stat.Parent == self {
				_ = unix.Kill(pid, unix.SIGKILL) // the child may have ended
			}
		}

		var status unix.WaitStatus
		if _, err := unix.Wait4(-1, &status, 0, nil); err == unix.ECHILD {
			return
		}
	}
}
