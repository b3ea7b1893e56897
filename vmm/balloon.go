package vmm

// A guest never has more memory than it was started with. A newer spec with that much or less takes
// effect at once, through the balloon. The cluster still reserves the boot size, because a guest
// under memory pressure deflates its balloon.

// balloon is the newest Balloon action for a live instance.
type balloon struct {
	mib     uint64
	retryAt int64 // when the same size may be requested again
	message string
}

// balloonRetry is the delay before a Balloon is repeated for a guest that has not reached the size.
const balloonRetry = 30 * second

// planBalloon sets a live guest's memory to the size in its newest spec, but at most the boot size.
func (u *Unit) planBalloon(now int64, c Context) *Action {
	want := min(u.Want.GetSpec().MemoryMiB(), u.Seen.BootMiB)
	if want == 0 || want == u.Seen.MemoryMiB {
		u.balloon = balloon{}
		return nil
	}

	isRunning := u.Seen.Ready && !u.Seen.Paused
	endsSoon := u.Want.Migration != nil || u.needsRestore()
	if !isRunning || endsSoon {
		return nil
	}
	if want == u.balloon.mib && u.waitsUntil(now, u.balloon.retryAt) {
		return nil
	}

	u.balloon.mib = want
	u.balloon.retryAt = now + balloonRetry
	return u.blockingAction(c, Balloon)
}
