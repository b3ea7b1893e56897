package runner

import (
	"fmt"
	"syscall"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
)

// translateExit converts the exit that a shim recorded. The session interprets exits of the
// hypervisor itself.
func translateExit(e shim.Exit, s driver.Session, ready bool) *vmm.Exit {
	switch e.Reason {
	case shim.ReasonExited:
		return s.ClassifyExit(e, ready)
	case shim.ReasonKilled:
		if e.Asked != int(syscall.SIGKILL) {
			return s.ClassifyExit(e, ready)
		}
		return &vmm.Exit{Code: 128 + int32(syscall.SIGKILL), Reason: vocab.Killed, Message: "the VM was killed"}
	case shim.ReasonTerminated:
		return &vmm.Exit{
			Code: 128 + int32(syscall.SIGTERM), Reason: vocab.HostShutdown,
			Message: "another program sent SIGTERM to the VM's shim, as at a shutdown without 'blixard shutdown'; the guest may have lost data",
		}
	case shim.ReasonSignaled:
		sig := syscall.Signal(e.Signal)
		return &vmm.Exit{
			Code: 128 + int32(sig), Reason: vocab.Crashed,
			Message: fmt.Sprintf("the VM's process was ended by signal %d (%v), which Blixard did not send", sig, sig),
		}
	case shim.ReasonLapsed:
		return &vmm.Exit{Code: 1, Reason: vocab.Lapsed, Message: "the lease of its host had expired before it was started"}
	case shim.ReasonExec:
		return &vmm.Exit{Code: 1, Reason: vocab.BootFailed, Message: e.Error}
	}
	return &vmm.Exit{Code: 1, Reason: vocab.StartFailed, Message: fmt.Sprintf("the shim did not start the VM (%s): %s", e.Reason, e.Error)}
}
