package nix

import (
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// keeperName is the argv[0] that makes this program a keeper, which runs one nix and ends all its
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
// The pipe closes when the daemon cancels the command or exits. Then, or on a signal, the keeper
// sends nix SIGTERM so that it cleans up, and later SIGKILL. As a subreaper, the keeper adopts all
// orphans, and kills them before it exits.
const keeperName = "blixard-nix-keeper"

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
	// oomScoreAdj makes the OOM killer choose nix and its builders before any VM.
	oomScoreAdj = "500"
)

// Any program that imports this package can act as a keeper, without changes to its main.
func init() {
	if len(os.Args) > 2 && os.Args[0] == keeperName {
		runtime.LockOSThread() // Pdeathsig follows the thread that starts nix
		os.Exit(runKeeper(os.Args[1], os.Args[2:]))
	}
	if len(os.Args) == 2 && os.Args[1] == tunnelArgument {
		if err := runTunnel(); err != nil {
			os.Stderr.WriteString(err.Error() + "\n")
			os.Exit(1)
		}
		os.Exit(0)
	}
}

func runKeeper(memory string, argv []string) int {
	mib, err := strconv.ParseUint(memory, 10, 40)
	if err == nil {
		err = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	}
	if err != nil {
		return failExec(err)
	}
	unix.CloseOnExec(cancelFD)
	unix.CloseOnExec(guardFD)
	program, err := exec.LookPath(argv[0])
	if err == nil {
		err = confineThread()
	}
	if err != nil {
		return failExec(err)
	}
	done := make(chan os.Signal, 2)
	signal.Notify(done, unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM)
	go func() {
		os.NewFile(cancelFD, "leash").Read(make([]byte, 1))
		done <- unix.SIGTERM
	}()
	const score = "/proc/self/oom_score_adj" // best effort
	own, _ := os.ReadFile(score)
	os.WriteFile(score, []byte(oomScoreAdj), 0)
	pid, err := syscall.ForkExec(program, argv, &syscall.ProcAttr{
		Env: os.Environ(), Files: []uintptr{0, 1, 2},
		Sys: &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL},
	})
	os.WriteFile(score, own, 0)
	if err != nil {
		return failExec(err)
	}
	if mib > 0 {
		bound := unix.Rlimit{Cur: mib << 20, Max: mib << 20}
		if err := unix.Prlimit(pid, unix.RLIMIT_AS, &bound, nil); err != nil {
			unix.Kill(pid, unix.SIGKILL)
			return failExec(err)
		}
	}
	var ended atomic.Bool
	go func() {
		<-done
		for _, sig := range []unix.Signal{unix.SIGTERM, unix.SIGKILL} {
			if !ended.Load() { // the pid cannot be reused until nix is reaped
				unix.Kill(pid, sig)
			}
			time.Sleep(stopGrace)
		}
	}()
	code := waitForNix(pid, &ended)
	// Nix has exited, so close the keeper's copies of its pipes before the cleanup.
	for fd := range 3 {
		unix.Close(fd)
	}
	killAll()
	return code
}

func failExec(err error) int {
	os.Stderr.WriteString("cannot run nix: " + err.Error() + "\n")
	return codeExec
}

// waitForNix waits for nix to exit, and returns its exit code.
func waitForNix(pid int, ended *atomic.Bool) int {
	for {
		// WNOWAIT lets ended become true before the pid can be reused.
		var info unix.Siginfo
		err := unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WNOWAIT, nil)
		if err == unix.EINTR {
			continue
		}
		ended.Store(true)
		var status unix.WaitStatus
		for {
			if _, err = unix.Wait4(pid, &status, 0, nil); err != unix.EINTR {
				break
			}
		}
		if err != nil {
			return failExec(err)
		}
		if status.Signaled() {
			return codeSignal + int(status.Signal())
		}
		return status.ExitStatus()
	}
}

// killAll kills and reaps all descendants of the keeper.
func killAll() {
	for end := time.Now().Add(killTimeout); time.Now().Before(end); time.Sleep(2 * time.Millisecond) {
		for {
			pid, err := unix.Wait4(-1, nil, unix.WNOHANG, nil)
			if err == unix.ECHILD {
				return
			}
			if err != nil && err != unix.EINTR || err == nil && pid == 0 {
				break
			}
		}
		for _, pid := range descendantsOf(os.Getpid()) {
			unix.Kill(pid, unix.SIGKILL)
		}
	}
}

func descendantsOf(root int) (pids []int) {
	children := map[int][]int{}
	names, _ := os.ReadDir("/proc")
	for _, n := range names {
		pid, err := strconv.Atoi(n.Name())
		if err != nil {
			continue
		}
		if parent, ok := parentOf(pid); ok {
			children[parent] = append(children[parent], pid)
		}
	}
	for next := children[root]; len(next) > 0; {
		pids = append(pids, next[0])
		next = append(next[1:], children[next[0]]...)
	}
	return pids
}

func parentOf(pid int) (int, bool) {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0, false
	}
	// The format is PID (COMMAND) STATE PPID ..., and COMMAND may contain ")".
	for i := len(b) - 1; i >= 0; i-- {
		if b[i] != ')' {
			continue
		}
		rest := b[min(i+4, len(b)):]
		n := 0
		for n < len(rest) && rest[n] >= '0' && rest[n] <= '9' {
			n++
		}
		parent, err := strconv.Atoi(string(rest[:n]))
		return parent, err == nil
	}
	return 0, false
}
