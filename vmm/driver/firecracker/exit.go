package firecracker

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
)

// The exit codes with which Firecracker rejects its input before it starts a guest.
const (
	codeBadConfiguration = 152
	codeBadArguments     = 153
)

// The exit codes of the jailer.
const (
	codeJailerError = 1
	codeJailerPanic = 101
)

// exitCodes explains Firecracker's exit codes.
var exitCodes = map[int]string{
	1:                    "an internal error",
	2:                    "an internal error",
	148:                  "a forbidden system call (seccomp)",
	149:                  "SIGBUS: its memory or a file that it maps is missing",
	150:                  "SIGSEGV",
	151:                  "a file exceeded its size limit (SIGXFSZ)",
	codeBadConfiguration: "an invalid configuration",
	codeBadArguments:     "invalid arguments",
	154:                  "the limit on CPU time was exceeded (SIGXCPU)",
	155:                  "SIGPIPE",
	156:                  "SIGHUP",
	157:                  "SIGILL",
}

// explainCode interprets Firecracker's exit, given the ends of the console and of its own log.
func explainCode(e shim.Exit, ready bool, console, log string) *vmm.Exit {
	if e.Code == 0 {
		if driver.ShowsPanic(console) {
			return driver.PanicExit(console)
		}
		return &vmm.Exit{Reason: vocab.Exited, Message: "the guest ended"}
	}

	meaning := exitCodes[e.Code]
	if meaning == "" {
		meaning = "which has no known meaning"
	}
	details := strings.Trim(log+" / "+driver.Excerpt(console), " /") // either part may be empty
	exit := &vmm.Exit{
		Code:    int32(e.Code),
		Reason:  vocab.Crashed,
		Message: fmt.Sprintf("Firecracker ended with exit code %d, %s: %s", e.Code, meaning, details),
	}

	rejectedInput := e.Code == codeBadConfiguration || e.Code == codeBadArguments
	if !ready || rejectedInput {
		exit.Reason = vocab.BootFailed
	}
	return exit
}

// ExplainExit interprets the exit of Firecracker or of its jailer, and the report of a guest's program.
func (a api) ExplainExit(e shim.Exit, ready bool, console string) *vmm.Exit {
	log := driver.FileExcerpt(filepath.Join(a.dir.Run, httpvm.LogFile))
	failure := jailerFailure(a.dir, e, log)
	if failure != "" && !ready {
		message := fmt.Sprintf("Firecracker was not started: exit code %d, %s: %s", e.Code, failure, driver.Excerpt(console))
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.BootFailed, Message: message}
	}

	exit := explainCode(e, ready, console, log)
	if exit.Reason != vocab.Exited {
		return exit
	}

	// An error must not turn the failure of a program into a clean exit.
	hasProgram, err := vfs.Exists(vfs.OS, filepath.Join(a.dir.Run, driver.ExitLog))
	if !hasProgram && err == nil {
		return exit
	}

	// Each guest ends with a reset. A guest with a program reports its exit before, unless it reboots.
	if reported := a.dir.ProgramExit(); reported != nil {
		return reported
	}
	return &vmm.Exit{Reason: vocab.Rebooted, Message: "the guest rebooted"}
}

// jailerFailure describes an exit of the jailer before Firecracker started, or returns "".
// Firecracker logs its own exit, so an empty log means that it never ran.
func jailerFailure(dir driver.Dir, e shim.Exit, log string) string {
	if !dir.IsJailed() || log != "" {
		return ""
	}

	switch e.Code {
	case codeJailerError:
		return "an error of the jailer"
	case codeJailerPanic:
		return "a panic of the jailer"
	}
	return ""
}
