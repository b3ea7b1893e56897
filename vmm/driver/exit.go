package driver

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// SignalCode returns the exit code that stands for a signal, as in a shell.
func SignalCode(signal int) int32 { return int32(128 + signal) }

// StepFailure returns the exit of an instance whose helper step failed, based on the shim's output.
// The result is nil for any other exit.
func StepFailure(e shim.Exit, output string) *vmm.Exit {
	report, serverError := findStepReport(output)
	if e.Code != shim.StepFailed || report == "" {
		return nil
	}

	exit := &vmm.Exit{Code: shim.StepFailed}
	switch {
	case !strings.HasSuffix(report, shim.WhileItRan):
		exit.Reason = vocab.BootFailed
		exit.Message = Excerpt(output)
	case strings.HasPrefix(report, shim.StepSays+blockserver.Name):
		exit.Reason = vocab.Crashed
		exit.Message = "the block server of a disk has ended: " + LastLines(serverError+report, 2, excerptBytes)
	default:
		exit.Reason = vocab.ShareLost
		cause := strings.TrimPrefix(report, shim.StepSays)
		exit.Message = "virtiofsd, which serves its shared directories, has ended: " + LastLines(cause, 1, lineBytes)
	}
	return exit
}

// findStepReport returns the shim's last line about a step, and the last error of a block server. These need not
// be at the end of the output, because the guest may print more after them.
func findStepReport(output string) (report, serverError string) {
	for line := range strings.Lines(output) {
		if strings.HasPrefix(line, shim.StepSays) {
			report = strings.TrimSpace(line)
		} else if _, text, found := strings.Cut(line, blockserver.Name+": "); found {
			serverError = text
		}
	}
	return report, serverError
}

// ShowsReboot reports whether a Linux guest printed that it reboots. The kernel prints this
// whatever its log level, and not after a panic.
func ShowsReboot(console string) bool { return strings.Contains(console, "reboot: Restarting system") }

// PanicExit returns the exit of a guest whose kernel has panicked, with the cause from its console.
func PanicExit(console string) *vmm.Exit {
	cause := ""
	for line := range strings.Lines(console) {
		if ShowsPanic(line) {
			cause = line
			break
		}
	}

	return &vmm.Exit{Code: 1, Reason: vocab.Panicked, Message: "the guest's kernel panicked: " + LastLines(cause, 1, lineBytes)}
}

// ReportedPanic returns the exit of a guest whose hypervisor has reported a panic. The cause may be far
// from the end of the console, after the stacks of all CPUs or the output of the next boot.
func (d Dir) ReportedPanic() *vmm.Exit { return PanicExit(d.consoleTail(1 << 20)) }

// ShowsPanic reports whether a Linux guest printed that its kernel has panicked.
func ShowsPanic(console string) bool { return strings.Contains(console, "Kernel panic") }

// ProgramExit returns how the program of a guest has ended, or nil if the guest has not reported it.
func (d Dir) ProgramExit() *vmm.Exit {
	const maxReportBytes = 16 << 10
	data, err := vmdir.ReadFile(filepath.Join(d.Run, ExitLog), maxReportBytes)
	if err != nil {
		return nil
	}
	var report agent.Exit
	if err := json.Unmarshal(data, &report); err != nil {
		return nil
	}
	return ExitOf(report)
}

// ExitOf converts an agent's report about the end of a program.
func ExitOf(report agent.Exit) *vmm.Exit {
	exit := vmm.ProgramExit(int32(report.Code))
	switch {
	case report.Message != "":
		exit.Message = fmt.Sprintf("the program did not start: %.800s", agent.Printable(report.Message))
		exit.DiskFault = report.DiskFault
	case report.OutOfMemory && report.Code != 0:
		exit.Reason = vocab.OutOfMemory
		exit.Message = fmt.Sprintf("the guest's kernel killed a process for lack of memory, and the program ended with exit code %d", report.Code)
	}
	return exit
}
