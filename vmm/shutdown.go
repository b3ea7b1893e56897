package vmm

func (c Context) forbidsStarts() bool {
	return c.ShutdownAt != 0 || c.Held
}

// ShutDown replaces Plan on a host that shuts down before it has received its assignments. ShutDown
// stops the guest, and does nothing else.
func (u *Unit) ShutDown(now int64, c Context) *Action {
	u.due = never
	u.starved = false
	u.recordExit(now)

	if u.Seen.Liveness != Alive {
		return nil
	}

	var action *Action
	switch {
	case u.abandonsMigration(now, c):
		action = u.planKill(now, c)
	case !u.isHeldByMigration():
		action = u.planShutdown(now, c)
	}
	if action != nil {
		u.due = now
	}
	return action
}

// isHeldByMigration reports whether the guest of the live instance may not run, because it was handed over or has
// not been taken over yet.
func (u *Unit) isHeldByMigration() bool { return u.Seen.HandedOver != 0 || u.Seen.Incoming != 0 }

// stopsForShutdown reports whether a shutdown ends the live instance. The stop continues after a
// cancelled shutdown, because the guest may have stopped half of its programs.
func (u *Unit) stopsForShutdown(c Context) bool {
	return c.ShutdownAt != 0 || u.shutdownRequested || u.Seen.Shutdown
}

// planShutdown stops the guest for a shutdown. A stop for another reason begins again, so that the
// executor records the shutdown.
func (u *Unit) planShutdown(now int64, c Context) *Action {
	if !u.shutdownRequested && u.killedAt == 0 {
		u.stopDeadline = 0
	}
	u.shutdownRequested = true
	return u.planStop(now, c)
}

// shutdownMessage returns the status message of a VM that waits for the end of a shutdown.
func (u *Unit) shutdownMessage() string {
	const waits = "the VM starts again after the shutdown of its host"
	if u.exitForced {
		return waits + "; the guest did not power off within its grace time, and was killed"
	}
	return waits
}

// abandonsMigration reports whether a shutdown kills an instance whose guest may not run here. A
// migration that may be past its handover gets the grace period to finish, because the guest can't return.
func (u *Unit) abandonsMigration(now int64, c Context) bool {
	if c.ShutdownAt == 0 || !u.isHeldByMigration() {
		return false
	}
	if u.migration.takeOverAt != 0 {
		return false // the guest may run here already
	}
	if u.Seen.Incoming == Listening {
		return true // the guest has not arrived
	}
	return !u.waitsUntil(now, c.ShutdownAt+u.gracePeriod())
}
