package firecracker

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
)

// exitCodes explains Firecracker's exit codes.
var exitCodes = map[int]string{
	1: "an internal error", 2: "an internal error",
	148: "a forbidden system call (seccomp)", 149: "SIGBUS: its memory or a file that it maps is missing",
	150: "SIGSEGV", 151: "a file exceeded its size limit (SIGXFSZ)", 152: "an invalid configuration", 153: "invalid arguments",
	154: "the limit on CPU time was exceeded (SIGXCPU)", 155: "SIGPIPE", 156: "SIGHUP", 157: "SIGILL",
}

// IsExitCode reports whether code is one of Firecracker's own exit codes.
func IsExitCode(code int) bool { return exitCodes[code] != "" }

// ExplainExit interprets Firecracker's exit, given the ends of the console and of its own log.
func ExplainExit(e shim.Exit, ready bool, console, log string) *vmm.Exit {
	details := strings.Trim(log+" / "+driver.LastLines(console, 3, 600), " /")
	meaning := exitCodes[e.Code]
	if meaning == "" {
		meaning = "which has no known meaning"
	}
	switch {
	case e.Code == 0 && driver.ShowsPanic(console):
		return driver.PanicExit(console)
	case e.Code == 0:
		return &vmm.Exit{Reason: vocab.Exited, Message: "the guest ended"}
	case !ready || e.Code == 152 || e.Code == 153:
		return &vmm.Exit{
			Code: int32(e.Code), Reason: vocab.BootFailed, Message: fmt.Sprintf("Firecracker ended with exit code %d, %s: %s", e.Code, meaning, details),
		}
	}
	return &vmm.Exit{Code: int32(e.Code), Reason: vocab.Crashed, Message: fmt.Sprintf("Firecracker ended with exit code %d, %s: %s", e.Code, meaning, details)}
}

// jailerFailure describes an exit of the jailer before Firecracker started, or returns "".
// Firecracker logs its own exit, so an empty log means that it never ran.
func jailerFailure(dir driver.Dir, e shim.Exit, log string) string {
	switch {
	case !dir.IsJailed() || log != "":
	case e.Code == 1:
		return "an error of the jailer"
	case e.Code == 101:
		return "a panic of the jailer"
	}
	return ""
}
