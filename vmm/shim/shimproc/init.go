package shimproc

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

const (
	initFlag = "-init"
	initCtl  = 3 // descriptor
)

// initMain runs the init process of a VM with a PID namespace or steps. The protocol with the shim
// is:
//
//	<- go            not before: whoever says it is alive, and PDEATHSIG stands
//	-> started       or the text of what went wrong; with steps, before they begin
//	-> code, signal  two int32; then init ends, and with it the namespace
func initMain(args []string) int {
	var user *shim.User
	var steps *shim.Steps
	var nice int
	for len(args) > 1 && args[0] != "--" {
		switch args[0] {
		case "-nice":
			nice, _ = strconv.Atoi(args[1])
		case "-user":
			if user = parseUser(args[1]); user == nil {
				return printFailure(shim.CodeUsage, usage)
			}
		case "-steps":
			steps = new(shim.Steps)
			if err := json.Unmarshal([]byte(args[1]), steps); err != nil {
				return printFailure(shim.CodeUsage, usage)
			}
		default:
			return printFailure(shim.CodeUsage, usage)
		}
		args = args[2:]
	}

	if len(args) < 2 || args[0] != "--" {
		return printFailure(shim.CodeUsage, usage)
	}
	// Without steps, an init exists only as the first process of a PID namespace.
	if steps == nil && unix.Getpid() != 1 {
		return printFailure(shim.CodeUsage, usage)
	}
	args = args[1:]

	unix.CloseOnExec(initCtl)
	var word [8]byte
	if n, err := readRetrying(initCtl, word[:]); err != nil || string(word[:n]) != "go" {
		return shim.CodeTrouble
	}
	if steps != nil {
		return newStepRunner(steps, user, nice).run(args)
	}

	signals := make(chan os.Signal, 32)
	signal.Notify(signals, forwardedSignals...)
	attr := &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}}
	attr.Sys = new(syscall.SysProcAttr)
	pid, err := forkProgram(user, nice, args[0], args, attr)
	if err != nil {
		reportToShim([]byte(err.Error()))
		return shim.CodeExec
	}
	reportToShim([]byte("started"))

	go func() {
		for s := range signals {
			_ = unix.Kill(pid, s.(syscall.Signal)) // init exits right after it has reaped this pid
		}
	}()
	for {
		var ws unix.WaitStatus
		got, err := unix.Wait4(-1, &ws, 0, nil)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return shim.CodeTrouble
		}
		if got == pid {
			reportEnd(statusOf(ws))
			return 0
		}
	}
}

// forwardedSignals are the signals that an init hands to the program.
var forwardedSignals = []os.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2,
	unix.SIGALRM, unix.SIGTERM, unix.SIGCONT, unix.SIGTSTP, unix.SIGWINCH}

// reportEnd reports how the program ended.
func reportEnd(st shim.Status) {
	var end [8]byte
	binary.NativeEndian.PutUint32(end[:], uint32(st.Code))
	binary.NativeEndian.PutUint32(end[4:], uint32(st.Signal))
	reportToShim(end[:])
}

// reportToShim sends one message of init's protocol. The write fails only if the shim has ended, and then
// nothing is left to report that to.
func reportToShim(message []byte) {
	_, _ = unix.Write(initCtl, message)
}

// readEnd reads what init reported, or nil if it has not.
func readEnd(ctl int) *shim.Status {
	var b [8]byte
	if n, err := readRetrying(ctl, b[:]); err != nil || n != len(b) {
		return nil
	}
	return &shim.Status{
		Code:   int(binary.NativeEndian.Uint32(b[:])),
		Signal: int(binary.NativeEndian.Uint32(b[4:])),
	}
}

func readRetrying(fd int, b []byte) (int, error) {
	for {
		n, err := unix.Read(fd, b)
		if !errors.Is(err, unix.EINTR) {
			return n, err
		}
	}
}

func statusOf(ws unix.WaitStatus) shim.Status {
	if ws.Signaled() {
		return shim.Status{Signal: int(ws.Signal())}
	}
	return shim.Status{Code: ws.ExitStatus()}
}
