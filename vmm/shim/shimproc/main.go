// Package shimproc is the shim as a process: it performs the outputs of [shim.StateMachine]. A daemon
// imports it to act as its own shim if blixard-shim is not installed (see package shimclient).
//
// The loop waits in poll(2) for the daemon's socket, the end of the program, and the next read of
// the page. It must freeze the VM in time, so it never waits for a disk (realtime.go). A worker does the work
// that may: it forks, sweeps, and writes the files (worker.go). PDEATHSIG applies to the forking thread, which
// therefore only sleeps after the fork. That is the first thread, or another one for a program with its own mounts (user.go).
//
// A PID namespace has an init process, `blixard-shim -init`. Init starts the program only after a
// message from the shim. So the program never runs before PDEATHSIG is set. Init forwards signals,
// reaps children, and reports the end of the program. When init ends, the kernel kills the whole
// namespace.
//
// Init also runs helpers, such as virtiofsd (steps.go). `blixard-shim -share` prepares the
// directory and socket of a virtiofsd (share.go). `blixard-shim -jail` prepares a root directory
// (jail.go).
//
// A cgroup does not end its processes when the shim ends. The cgroup only lets the shim freeze them, and lets
// the shim and the daemon find and kill them.
package shimproc

import (
	"encoding/json"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// Name is what the process is called: argv[0].
const Name = "blixard-shim"

const usage = "usage: " + Name + " -dir VMDIR [-ready FD]\n"

// Main runs a shim or one of its helpers, and returns the exit code. Main must be called from
// main.main.
func Main(args []string) int {
	runtime.LockOSThread()
	// Each VM has a shim, so minimise its memory.
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(10)

	// A guest that crashes its hypervisor must not fill the disk with a copy of its memory.
	var core unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_CORE, &core) == nil {
		core.Cur = 0
		_ = unix.Setrlimit(unix.RLIMIT_CORE, &core)
	}

	if len(args) > 0 {
		switch args[0] {
		case initFlag:
			return initMain(args[1:])
		case shareFlag:
			return shareMain(args[1:])
		case jailFlag:
			return jailMain(args[1:])
		}
	}

	raiseLimits() // a hypervisor needs several files for each device, and locks its memory for a PCI device
	return shimMain(args)
}

// shimMain runs the shim itself, and returns the exit code.
func shimMain(args []string) int {
	dir := ""
	ready := -1
	for len(args) > 0 {
		if len(args) < 2 {
			return printFailure(shim.CodeUsage, usage)
		}
		switch args[0] {
		case "-dir":
			dir = args[1]
		case "-ready":
			fd, err := strconv.Atoi(args[1])
			if err != nil || fd <= unix.Stderr {
				return printFailure(shim.CodeUsage, usage)
			}
			ready = fd
		default:
			return printFailure(shim.CodeUsage, usage)
		}
		args = args[2:]
	}

	if dir == "" {
		return printFailure(shim.CodeUsage, usage)
	}
	return newProcess(dir, ready).run()
}

// parseWrapperArgs parses the arguments `JSON -- PROGRAM...` of -share and -jail. It decodes the JSON into config.
func parseWrapperArgs(args []string, config any) (program []string, ok bool) {
	if len(args) < 3 || args[1] != "--" {
		return nil, false
	}
	if err := json.Unmarshal([]byte(args[0]), config); err != nil {
		return nil, false
	}
	return args[2:], true
}

// printFailure writes text to stderr, and returns code.
func printFailure(code int, text string) int {
	_, _ = os.Stderr.WriteString(text)
	return code
}
