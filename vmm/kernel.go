package vmm

import (
	"github.com/blixard/blixard/proto/vocab"
)

// A user's start may give a VM with containers a new kernel. The host only finds out whether that kernel boots, which the
// first response of the agent shows. If it doesn't, the cluster assigns the previous kernel and another start. The cluster
// also does so if the host can't fetch the kernel, or the hypervisor can't be started with it.

// isTryingKernel reports whether the newest instance has not booted a new kernel yet, and is not paused.
func (u *Unit) isTryingKernel() bool {
	isAssigned := u.Seen.Kernel == u.Want.GetKernel()
	isNew := isAssigned && u.Want.GetHasFallbackKernel()
	isWithdrawn := !isAssigned && !u.Want.GetHasFallbackKernel() // after this start had begun
	return (isNew || isWithdrawn) && u.Seen.AwaitsAgent && !u.Seen.Paused
}

// unbootedKernel returns the kernel of the attempt that has just failed, if that kernel may be the cause. Otherwise it returns "".
func (u *Unit) unbootedKernel() string {
	// A Start can fail before the executor has a record of its attempt.
	if u.Seen.Liveness == Absent || u.Seen.Instance.Attempt != u.exitedAttempt {
		if u.lastExit.Reason == vocab.StartFailed {
			return u.startKernel
		}
		return ""
	}
	if !u.Seen.AwaitsAgent {
		return ""
	}

	switch u.lastExit.Reason {
	case vocab.StartFailed, vocab.BootFailed, vocab.BootTimedOut, vocab.Panicked, vocab.Crashed, vocab.Exited, vocab.Unhealthy:
		return u.Seen.Kernel
	default:
		return ""
	}
}
