package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// planRemove issues the Remove of a VM that has no process. A failed Remove is repeated after a delay.
func (u *Unit) planRemove(now int64, c Context) *Action {
	if u.status.reason == vocab.RemoveFailed && u.waitsUntil(now, u.retryAt) {
		return nil
	}
	return u.blockingAction(c, Remove)
}

func (u *Unit) finishRemove(now int64, d Done) {
	if d.Err != "" {
		u.retryAt = now + second
		u.setStatus(logv1.Phase_PHASE_DELETING, vocab.RemoveFailed, d.Err)
		return
	}
	u.removed = true
}

// shouldRemove reports whether the VM must be removed. With UnlessRun, the request applies only to a
// VM that has never run here.
func (u *Unit) shouldRemove() bool {
	if !u.Want.GetRemove() {
		return false
	}
	mark.ReachIf(u.Want.UnlessRun && !u.neverRun(), "placement: a VM starts after the request to try another host")
	return !u.Want.UnlessRun || u.neverRun()
}

// neverRun reports whether the VM has never run on this host, has no process and is not being
// started.
func (u *Unit) neverRun() bool {
	if u.MayHaveProcess() {
		return false
	}
	return u.Seen.Liveness == Absent || u.Seen.NeverRun
}

// Removed reports whether the VM was to be removed, and nothing of it is left.
func (u *Unit) Removed() bool {
	isGone := u.removed && u.Seen.Liveness == Absent
	mayCreateFiles := u.isBusy() || u.build.id != 0
	return u.shouldRemove() && isGone && !mayCreateFiles
}
