package qemu

import (
	"fmt"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// ClassifyExit waits for the last QMP events, and interprets QEMU's exit. QEMU exits with 0 after a
// power-off, reboot or panic, so the events must distinguish them. If no daemon received the events,
// the end of the console log is used.
func (mon *Monitor) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	mon.waitForLastEvents()
	mon.mu.Lock()
	defer mon.mu.Unlock()

	log := mon.readLog()
	if exit := driver.StepFailure(e, log); exit != nil {
		return exit
	}
	if mon.kvmFailed {
		return &vmm.Exit{Code: 1, Reason: vocab.Crashed, Message: "KVM could not continue the guest (internal error)"}
	}
	if exit := qemuFailure(e, ready, driver.Excerpt(log)); exit != nil {
		return exit
	}
	return mon.guestExit(e.Code)
}

// waitForLastEvents waits until the connection to a QEMU that has exited is read to its end.
func (mon *Monitor) waitForLastEvents() {
	c := mon.currentClient()
	if c == nil {
		return
	}
	select {
	case <-c.Done():
	case <-time.After(time.Second):
	}
}

// qemuFailure returns the exit of a QEMU that has failed, or nil if the guest has ended it.
func qemuFailure(e shim.Exit, ready bool, logTail string) *vmm.Exit {
	if e.Signal != 0 {
		return &vmm.Exit{
			Code:    driver.SignalCode(e.Signal),
			Reason:  vocab.Crashed,
			Message: "QEMU was ended by a signal. " + logTail,
		}
	}

	// A guest can cause the code 1 too, through isa-debug-exit, but then QEMU prints no error.
	printedError := e.Code == 1 && logTail != ""
	failedEarly := e.Code != 0 && !ready
	if printedError || failedEarly {
		return &vmm.Exit{
			Code:    int32(e.Code),
			Reason:  vocab.BootFailed,
			Message: fmt.Sprintf("QEMU ended with exit code %d: %s", e.Code, logTail),
		}
	}
	return nil
}

// guestExit returns how the guest has ended, given QEMU's exit code. The caller holds mon.mu.
func (mon *Monitor) guestExit(code int) *vmm.Exit {
	console := mon.dir.ConsoleTail()
	hasReset := mon.shutdown.Reason == qmp.ReasonGuestReset
	missedEvent := mon.shutdown.Reason == "" // no daemon was connected at the end

	// With panic=-1, a panic ends in a reset, and only the console distinguishes it from a reboot.
	mayHaveReset := hasReset || missedEvent
	panicShown := mayHaveReset && driver.ShowsPanic(console)
	if mon.panicked || panicShown {
		return driver.PanicExit(console)
	}

	rebootShown := missedEvent && code == 0 && driver.ShowsReboot(console)
	wasAskedToReset := mon.stopping && mon.dir.IsRunner() // by the keys of RequestStop
	hasRebooted := hasReset || rebootShown
	if hasRebooted && !wasAskedToReset {
		return &vmm.Exit{Reason: vocab.Rebooted, Message: "the guest rebooted"}
	}

	if code != 0 {
		return &vmm.Exit{Code: int32(code), Reason: vocab.Exited, Message: fmt.Sprintf("the guest ended with exit code %d", code)}
	}
	if exit := mon.dir.ProgramExit(); exit != nil {
		return exit
	}
	return &vmm.Exit{Reason: vocab.Exited, Message: "the guest powered off"}
}

// readLog returns the output of QEMU and its helper processes.
func (mon *Monitor) readLog() string {
	if mon.dir.IsRunner() {
		return mon.dir.ConsoleTail()
	}

	const maxLogBytes = 8 << 20
	log, _ := vmdir.ReadFile(filepath.Join(mon.dir.Run, logFile), maxLogBytes) // a missing log has no output
	return withoutDiscardErrors(string(log))
}

func (mon *Monitor) logTail() string { return driver.Excerpt(mon.readLog()) }
