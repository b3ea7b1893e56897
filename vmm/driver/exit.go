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

// StepFailure returns the exit of an instance whose helper step failed, based on the shim's output.
// The result is nil for any other exit.
func StepFailure(e shim.Exit, output string) *vmm.Exit {
	// the guest may print more after them
	line := ""
	cause := ""
	for l := range strings.Lines(output) {
		if strings.HasPrefix(l, shim.StepSays) {
			line = strings.TrimSpace(l)
		} else if _, rest, ok := strings.Cut(l, blockserver.Name+": "); ok {
			cause = rest
		}
	}
	switch {
	case e.Code != shim.StepFailed || line == "":
		return nil
	case strings.HasSuffix(line, shim.WhileItRan) && strings.HasPrefix(line, shim.StepSays+blockserver.Name):
		return &vmm.Exit{Code: shim.StepFailed, Reason: vocab.Crashed, Message: "the block server of a disk with copies has ended: " + LastLines(cause+line, 2, 600)}
	case strings.HasSuffix(line, shim.WhileItRan):
		return &vmm.Exit{Code: shim.StepFailed, Reason: vocab.ShareLost, Message: "virtiofsd, which serves its shared directories, has ended: " +
			LastLines(strings.TrimPrefix(line, shim.StepSays), 1, 300)}
	}
	return &vmm.Exit{Code: shim.StepFailed, Reason: vocab.BootFailed, Message: LastLines(output, 3, 600)}
}

// ShowsReboot reports whether a Linux guest printed that it reboots. The kernel prints this
// whatever its log level, and not after a panic.
func ShowsReboot(console string) bool { return strings.Contains(console, "reboot: Restarting system") }

// TailFile returns the last lines of a small file, joined and truncated to limit bytes.
func TailFile(path string, lines, limit int) string {
	b, err := vmdir.ReadFile(path, 8<<20)
	if err != nil {
		return ""
	}
	return LastLines(string(b), lines, limit)
}

// LastLines returns the last lines of text as one printable line, truncated to limit bytes.
func LastLines(text string, lines, limit int) string {
	text = strings.TrimSpace(strings.Map(func(r rune) rune {
		if r < ' ' && r != '\n' || r == 0x7f {
			return -1
		}
		return r
	}, text))
	all := strings.Split(text, "\n")
	text = strings.Join(all[max(0, len(all)-lines):], " / ")
	if len(text) > limit {
		text = "..." + strings.ToValidUTF8(text[len(text)-limit:], "")
	}
	return text
}

// PanicExit returns the exit of a guest whose kernel has panicked, with the cause from its console.
func PanicExit(console string) *vmm.Exit {
	cause := ""
	for line := range strings.Lines(console) {
		if ShowsPanic(line) {
			cause = line
			break
		}
	}
	return &vmm.Exit{Code: 1, Reason: vocab.Panicked, Message: "the guest's kernel panicked: " + LastLines(cause, 1, 300)}
}

// ShowsPanic reports whether a Linux guest printed that its kernel has panicked.
func ShowsPanic(console string) bool { return strings.Contains(console, "Kernel panic") }

// ProgramExit returns how the program of a guest has ended, or nil if the guest has not reported it.
func (d Dir) ProgramExit() *vmm.Exit {
	var exit agent.Exit
	if data, err := vmdir.ReadFile(filepath.Join(d.Run, ExitLog), 16<<10); err != nil || json.Unmarshal(data, &exit) != nil {
		return nil
	}
	if exit.Message != "" {
		return &vmm.Exit{
			Code: int32(exit.Code), Reason: vocab.Exited, Message: fmt.Sprintf("the program did not start: %.300s", agent.Printable(exit.Message)),
		}
	}
	if exit.OutOfMemory && exit.Code != 0 {
		return &vmm.Exit{Code: int32(exit.Code), Reason: vocab.OutOfMemory, Message: fmt.Sprintf(
			"the guest's kernel killed a process for lack of memory, and the program ended with exit code %d", exit.Code)}
	}
	return &vmm.Exit{Code: int32(exit.Code), Reason: vocab.Exited, Message: fmt.Sprintf("the program ended with exit code %d", exit.Code)}
}
