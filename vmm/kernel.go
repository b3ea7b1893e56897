package vmm

import (
	"github.com/blixard/blixard/proto/vocab"
)

// A user's start may give a VM with containers a new kernel. The host only finds out whether that kernel boots, which the
// first response of the agent shows. If it doesn't, the cluster assigns the previous kernel and another start.

// isTryingKernel reports whether the newest instance has not booted a new kernel yet, and is not paused.
func (u *Unit) isTryingKernel() bool {
	hasNewKernel := u.Want.GetHasFallbackKernel() && u.Seen.Kernel == u.Want.Kernel
	return hasNewKernel && u.Seen.AwaitsAgent && !u.Seen.Paused
}

// unbootedKernel returns the kernel of the attempt that has just failed, if that kernel may be the cause. Otherwise it returns "".
func (u *Unit) unbootedKernel() string {
	if u.Seen.Instance.Attempt != u.exitedAttempt || !u.Seen.AwaitsAgent {
		return ""
	}

	switch u.lastExit.Reason {
	case vocab.BootFailed, vocab.BootTimedOut, vocab.Panicked, vocab.Crashed, vocab.Exited, vocab.Unhealthy:
		return u.Seen.Kernel
	default:
		return ""
	}
}
