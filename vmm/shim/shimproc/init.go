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
	initCtl  = 3 // init's descriptor of the socket to the shim

	// The messages on that socket.
	initGo      = "go"
	initStarted = "started"
)

// initMain runs the init process of a VM with a PID namespace or steps. The protocol with the shim
// is:
//
//	<- go            shows that the shim was still alive after PDEATHSIG was set
//	-> started       or the text of what went wrong; with steps, before they begin
//	-> code, signal  two int32; then init ends, and with it the namespace
func initMain(args []string) int {
	options, ok := parseInitArgs(args)
	if !ok {
		return printFailure(shim.CodeUsage, usage)
	}
	// Without steps, an init exists only as the first process of a PID namespace.
	if options.steps == nil && unix.Getpid() != 1 {
		return printFailure(shim.CodeUsage, usage)
	}

	unix.CloseOnExec(initCtl)
	var message [8]byte
	n, err := readRetrying(initCtl, message[:])
	if err != nil || string(message[:n]) != initGo {
		return shim.CodeTrouble
	}

	if options.steps != nil {
		return newStepRunner(options.steps, options.user, options.nice).run(options.argv)
	}
	return runWithoutSteps(options)
}

// initOptions is the command line of an init.
type initOptions struct {
	user  *shim.User  // nil: that of the shim
	steps *shim.Steps // nil: none
	nice  int
	argv  []string // of the program
}

// parseInitArgs parses pairs of a flag and its value, followed by -- and the program.
func parseInitArgs(args []string) (options initOptions, ok bool) {
	for len(args) > 1 && args[0] != "--" {
		value := args[1]
		switch args[0] {
		case "-nice":
			options.nice, _ = strconv.Atoi(value) // initArgs has written a number
		case "-user":
			options.user = parseUser(value)
			if options.user == nil {
				return initOptions{}, false
			}
		case "-steps":
			options.steps = new(shim.Steps)
			if err := json.Unmarshal([]byte(value), options.steps); err != nil {
				return initOptions{}, false
			}
		default:
			return initOptions{}, false
		}
		args = args[2:]
	}

	if len(args) < 2 || args[0] != "--" {
		return initOptions{}, false
	}
	options.argv = args[1:]
	return options, true
}

// runWithoutSteps runs the program, reports its end to the shim, and returns the exit code of init.
func runWithoutSteps(options initOptions) int {
	signals := make(chan os.Signal, 32)
	signal.Notify(signals, forwardedSignals...)

	attr := &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{},
	}
	programPID, err := forkProgram(options.user, options.nice, options.argv[0], options.argv, attr)
	if err != nil {
		reportToShim([]byte(err.Error()))
		return shim.CodeExec
	}
	reportToShim([]byte(initStarted))

	go func() {
		for sig := range signals {
			_ = unix.Kill(programPID, sig.(syscall.Signal)) // init exits right after it has reaped this pid
		}
	}()

	// Init also reaps the orphans of its namespace.
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, 0, nil)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return shim.CodeTrouble
		}
		if pid == programPID {
			reportEnd(statusOf(status))
			return 0
		}
	}
}

// forwardedSignals are the signals that an init hands to the program.
var forwardedSignals = []os.Signal{
	unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2,
	unix.SIGALRM, unix.SIGTERM, unix.SIGCONT, unix.SIGTSTP, unix.SIGWINCH,
}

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
