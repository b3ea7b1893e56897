package vmm

import (
	"github.com/blixard/blixard/proto/vocab"
)

// pauseState tracks the newest Pause or Resume.
type pauseState struct {
	requested bool           // Pause was issued more recently than Resume
	retryAt   int64          // when that action may be repeated
	reason    vocab.VMReason // PauseFailed or ResumeFailed, if that action failed
	message   string         // why it failed

	// snapshotResumes is set from a Snapshot action that ends with a running guest, until a Pause.
	snapshotResumes bool
}

// forgetAction clears the failure and the retry time of the newest Pause or Resume.
func (p *pauseState) forgetAction() {
	p.reason = ""
	p.message = ""
	p.retryAt = 0
}

// isGuestRunning reports whether the guest is ready, and not paused.
func (u *Unit) isGuestRunning() bool { return u.Seen.Ready && !u.Seen.Paused }

// planPause issues Pause or Resume if the guest's state differs from the assignment.
func (u *Unit) planPause(now int64, c Context) *Action {
	// The executor itself ends a pause for a full disk, so that pause does not count.
	isPausedByRequest := u.Seen.Paused && !u.Seen.DiskFull
	if !u.Seen.Ready || isPausedByRequest == u.Want.Paused {
		u.pause.forgetAction()
		return nil
	}

	isRepetition := u.Want.Paused == u.pause.requested
	if isRepetition && u.waitsUntil(now, u.pause.retryAt) {
		return nil
	}

	u.pause.requested = u.Want.Paused
	u.pause.retryAt = now + pauseRetry
	if u.Want.Paused {
		u.pause.snapshotResumes = false
		return u.blockingAction(c, Pause)
	}
	return u.blockingAction(c, Resume)
}

// finishPause records the result of a Pause or a Resume.
func (u *Unit) finishPause(verb Verb, d Done) {
	u.pause.message = sanitizeMessage(d.Err)
	switch {
	case d.Err == "":
		u.pause.reason = ""
	case verb == Pause:
		u.pause.reason = vocab.PauseFailed
	default:
		u.pause.reason = vocab.ResumeFailed
	}
}
