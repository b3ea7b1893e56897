package runner

import (
	"fmt"
	"strings"
	"syscall"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// The values of vmm.Exit.Reason.
const (
	Exited      = "Exited"      // the guest or program exited
	Rebooted    = vmm.Rebooted  // the guest requested a reboot
	Crashed     = "Crashed"     // the hypervisor failed, or got an unexpected signal
	Panicked    = "Panicked"    // the guest's kernel panicked
	Killed      = "Killed"      // the runner killed the instance
	Lapsed      = "Lapsed"      // the host's lease expired
	BootFailed  = "BootFailed"  // the hypervisor could not start the guest
	StartFailed = "StartFailed" // the runner could not start the hypervisor
	PortTaken   = "PortTaken"   // another program uses a forwarded host port
	Starved     = "Starved"     // the instance exceeded its memory limit
	NotArrived  = "NotArrived"  // an incoming migration failed
	ShareLost   = "ShareLost"   // virtiofsd exited
	Interrupted = "Interrupted" // the daemon exited while loading the saved boot

	HostRestarted = "HostRestarted" // the host lost power, or was restarted
)

// translateExit converts the exit that a shim recorded. The session interprets exits of the
// hypervisor itself.
func translateExit(e shim.Exit, s session, ready bool) *vmm.Exit {
	switch e.Reason {
	case shim.ReasonExited:
		return s.classifyExit(e, ready)
	case shim.ReasonKilled:
		if e.Asked != int(syscall.SIGKILL) {
			return s.classifyExit(e, ready)
		}
		return &vmm.Exit{Code: 128 + int32(syscall.SIGKILL), Reason: Killed, Message: "it was killed"}
	case shim.ReasonSignaled:
		sig := syscall.Signal(e.Signal)
		return &vmm.Exit{Code: 128 + int32(sig), Reason: Crashed, Message: fmt.Sprintf("its process was ended by signal %d (%v), which Blixard did not send", sig, sig)}
	case shim.ReasonLapsed:
		return &vmm.Exit{Code: 1, Reason: Lapsed, Message: "the lease of its host had expired before it was started"}
	case shim.ReasonExec:
		return &vmm.Exit{Code: 1, Reason: BootFailed, Message: e.Error}
	}
	return &vmm.Exit{Code: 1, Reason: StartFailed, Message: fmt.Sprintf("its shim did not start it (%s): %s", e.Reason, e.Error)}
}

// stepFailure returns the exit of an instance whose helper step failed, based on the shim's output.
// The result is nil for any other exit.
func stepFailure(e shim.Exit, said string) *vmm.Exit {
	line := ""
	for l := range strings.Lines(said) {
		if strings.HasPrefix(l, shim.StepSays) {
			line = strings.TrimSpace(l)
		}
	}
	switch {
	case e.Code != shim.StepFailed || line == "":
		return nil
	case strings.HasSuffix(line, shim.WhileItRan):
		return &vmm.Exit{Code: shim.StepFailed, Reason: ShareLost, Message: "virtiofsd, which serves its shared directories, has ended: " +
			lastLines(strings.TrimPrefix(line, shim.StepSays), 1, 300)}
	}
	return &vmm.Exit{Code: shim.StepFailed, Reason: BootFailed, Message: lastLines(said, 3, 600)}
}

// showsReboot reports whether a Linux guest printed that it reboots. The kernel prints this
// whatever its log level, and not after a panic.
func showsReboot(console string) bool { return strings.Contains(console, "reboot: Restarting system") }

// tailFile returns the last lines of a small file, joined and truncated to most bytes.
func tailFile(path string, lines, most int) string {
	b, err := vmdir.ReadFile(path, 8<<20)
	if err != nil {
		return ""
	}
	return lastLines(string(b), lines, most)
}

func lastLines(text string, lines, most int) string {
	text = strings.TrimSpace(strings.Map(func(r rune) rune {
		if r < ' ' && r != '\n' || r == 0x7f {
			return -1
		}
		return r
	}, text))
	all := strings.Split(text, "\n")
	text = strings.Join(all[max(0, len(all)-lines):], " / ")
	if len(text) > most {
		text = "..." + strings.ToValidUTF8(text[len(text)-most:], "")
	}
	return text
}
