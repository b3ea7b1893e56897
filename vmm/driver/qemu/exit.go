package qemu

import (
	"cmp"
	"fmt"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// ClassifyExit waits for the last QMP events, and interprets QEMU's exit. QEMU exits with 0 after a
// power-off, reboot or panic, so the events must distinguish them. If no daemon received the events,
// the end of the console log is used.
func (s *Session) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	s.mu.Lock()
	c := s.client
	s.mu.Unlock()
	if c != nil {
		select {
		case <-c.Done():
		case <-time.After(time.Second):
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	logTail := s.logTail()
	console := s.dir.ConsoleTail()
	if end := driver.StepFailure(e, s.readLog()); end != nil {
		return end
	}
	switch {
	case s.kvmFailed:
		return kvmExit()
	case e.Signal != 0:
		return &vmm.Exit{Code: int32(128 + e.Signal), Reason: vocab.Crashed, Message: "QEMU was ended by a signal. " + logTail}
	case e.Code != 0 && (!ready || e.Code == 1 && logTail != ""):
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.BootFailed, Message: fmt.Sprintf("QEMU ended with exit code %d: %s", e.Code, logTail)}
	case s.panicked || driver.ShowsPanic(console) && (s.shutdown.Reason == "guest-reset" || s.shutdown.Reason == ""):
		return driver.PanicExit(console)
	case s.shutdown.Reason == "guest-reset", s.shutdown.Reason == "" && e.Code == 0 && driver.ShowsReboot(console):
		return &vmm.Exit{Reason: vocab.Rebooted, Message: "the guest rebooted"}
	case e.Code != 0:
		return &vmm.Exit{Code: int32(e.Code), Reason: vocab.Exited, Message: fmt.Sprintf("the guest ended with exit code %d", e.Code)}
	}
	return cmp.Or(s.dir.ProgramExit(), &vmm.Exit{Reason: vocab.Exited, Message: "the guest powered off"})
}

// KVMExit returns the exit of a guest that KVM could not continue, or nil if KVM has not failed.
func (s *Session) KVMExit() *vmm.Exit {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.kvmFailed {
		return nil
	}
	return kvmExit()
}

func kvmExit() *vmm.Exit {
	return &vmm.Exit{Code: 1, Reason: vocab.Crashed, Message: "KVM could not continue the guest (internal error)"}
}

// readLog returns the output of QEMU and its helper processes.
func (s *Session) readLog() string {
	b, _ := vmdir.ReadFile(filepath.Join(s.dir.Run, logFile), 8<<20)
	return string(b)
}

func (s *Session) logTail() string { return driver.LastLines(s.readLog(), 3, 600) }
