package vmm

import (
	"net/netip"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// health is the health check state of a live instance. The state is reset when the instance exits or
// the daemon restarts.
type health struct {
	state       logv1.HealthState
	message     string // why the state is UNHEALTHY
	mustRestart bool   // the instance is being stopped because it is unhealthy
	everPassed  bool   // at least one probe has succeeded

	probeID             uint64 // ID of the pending Probe, or 0
	probedAt            int64  // when that Probe was ordered
	nextProbeAt         int64  // earliest time of the next Probe
	bootingAt           int64  // when the guest last could not run the command of the check yet
	successes, failures uint32 // consecutive results
}

const (
	// probeSlack is how long after its timeout a failed probe still counts. The runner answers at the
	// timeout, so a later answer means that this host stalled.
	probeSlack = second
	// probeLost is how long after its timeout an unanswered probe is abandoned.
	probeLost = 60 * second
)

// healthCheck returns the health check in the spec that the live instance was started with. The
// result is nil if that spec has no probe, or is no longer in the assignment. A replica keeps its
// check until the daemon restarts.
func (u *Unit) healthCheck() *blixardv1.Health {
	var check *blixardv1.Health
	switch started := u.Seen.SpecGeneration; {
	case started == u.Want.GetSpecGeneration():
		check = u.Want.GetSpec().GetHealth()
	case started == u.Want.GetFallback().GetSpecGeneration():
		check = u.Want.GetFallback().GetSpec().GetHealth()
	case u.isReplica():
		return u.replica.check
	}

	if !usesAgent(check) && !usesNetwork(check) {
		return nil
	}
	return resolveProbe(check, u.Want.GetInterfaces())
}

func usesAgent(check *blixardv1.Health) bool {
	return check.GetAgent() != nil || check.GetCommand() != nil
}

func usesNetwork(check *blixardv1.Health) bool {
	return check.GetTcp() != nil || check.GetHttp() != nil
}

// resolveProbe returns check with the address at which this host reaches the guest. A probe without an
// address uses the first interface whose address the cluster has chosen.
func resolveProbe(check *blixardv1.Health, interfaces []*logv1.InterfaceConfig) *blixardv1.Health {
	hasAddress := check.GetTcp().GetHost() != "" || check.GetHttp().GetHost() != ""
	if usesAgent(check) || hasAddress {
		return check
	}

	for _, config := range interfaces {
		prefix, err := netip.ParsePrefix(config.Address)
		if err != nil {
			continue
		}

		resolved := logv1.Clone(check)
		if resolved.GetTcp() != nil {
			resolved.GetTcp().Host = prefix.Addr().String()
		} else {
			resolved.GetHttp().Host = prefix.Addr().String()
		}
		return resolved
	}
	return check
}

// planHealth orders a Probe when one is due. A guest that is starting, paused or migrating is not
// probed.
func (u *Unit) planHealth(now int64, c Context) *Action {
	check := u.healthCheck()
	if check == nil {
		u.health = health{}
		return nil
	}
	if u.health.state == logv1.HealthState_HEALTH_STATE_UNSPECIFIED {
		u.health.state = logv1.HealthState_HEALTH_STATE_UNKNOWN
	}

	isRunning := u.Seen.Ready && !u.Seen.Paused
	mayPauseSoon := u.Want.Paused || u.isMigratingOut()
	if !isRunning || mayPauseSoon {
		u.health.probeID = 0 // ignore the result of a pending probe
		return nil
	}
	if u.mayBeFrozen(now, c) {
		u.ignorePendingProbes(now)
		return nil
	}

	// As in Docker, a program has one interval for its start.
	interval := u.probeInterval(now, check)
	if check.GetCommand() != nil && u.health.nextProbeAt == 0 {
		u.health.nextProbeAt = u.readyAt + interval
	}

	if u.health.probeID != 0 && u.waitsUntil(now, u.probeDeadline(check)+probeLost) {
		return nil
	}
	if u.waitsUntil(now, u.health.nextProbeAt) {
		return nil
	}

	action := u.newAction(c, Probe)
	action.Health = check
	action.MayBoot = !u.health.everPassed && u.mayStillBoot(now)

	u.health.probeID = action.ID
	u.health.probedAt = now
	u.health.nextProbeAt = now + interval
	return action
}

// probeInterval returns the time between two probes, which may be shorter during the start period.
func (u *Unit) probeInterval(now int64, check *blixardv1.Health) int64 {
	intervalMs := max(check.IntervalMs(), 1)
	if check.StartIntervalMs() != 0 && u.isInStartPeriod(now, check) {
		intervalMs = min(intervalMs, check.StartIntervalMs())
	}
	return int64(intervalMs) * milli
}

// probeDeadline returns when the timeout of the newest Probe ends.
func (u *Unit) probeDeadline(check *blixardv1.Health) int64 {
	return u.health.probedAt + int64(check.TimeoutMs())*milli
}

// mayStillBoot reports whether the hypervisor became ready so recently that the guest may be booting.
func (u *Unit) mayStillBoot(now int64) bool { return now-u.readyAt < bootTimeout }

// isInStartPeriod reports whether failed probes are still ignored. The first success ends that period.
func (u *Unit) isInStartPeriod(now int64, check *blixardv1.Health) bool {
	begunAt := max(u.readyAt, u.health.bootingAt)
	return !u.health.everPassed && now-begunAt < int64(check.StartPeriodMs())*milli
}

// finishProbe updates the health state with the result of a Probe.
func (u *Unit) finishProbe(now int64, d Done) {
	u.health.probeID = 0
	check := u.healthCheck()
	isReady := u.Seen.Liveness == Alive && u.Seen.Ready
	if check == nil || !isReady || u.isMigratingOut() {
		return
	}

	// As in Docker, the start period is the program's. So the period begins again while the guest can't run the command.
	couldNotRun := d.Unknown && check.GetCommand() != nil
	if couldNotRun && u.mayStillBoot(now) {
		u.health.bootingAt = now
	}

	if d.Err == "" {
		u.countPassedProbe(check)
		return
	}

	hostStalled := now > u.probeDeadline(check)+probeSlack
	isInconclusive := d.Unknown || hostStalled
	if isInconclusive || u.isInStartPeriod(now, check) {
		return
	}
	u.countFailedProbe(check, d.Err)
}

func (u *Unit) countPassedProbe(check *blixardv1.Health) {
	u.health.successes++
	u.health.failures = 0
	u.health.everPassed = true

	if u.health.successes >= check.HealthyThreshold {
		u.health.state = logv1.HealthState_HEALTH_STATE_HEALTHY
		u.health.message = ""
	}
}

func (u *Unit) countFailedProbe(check *blixardv1.Health, why string) {
	u.health.successes = 0
	u.health.failures++

	isUnhealthy := u.health.failures >= check.UnhealthyThreshold
	if isUnhealthy && u.health.state != logv1.HealthState_HEALTH_STATE_UNHEALTHY {
		u.health.state = logv1.HealthState_HEALTH_STATE_UNHEALTHY
		u.health.message = sanitizeMessage(why)
	}

	// As in Docker, a failing command only changes the state.
	policy := u.Want.GetSpec().GetRestartPolicy()
	causesRestart := policy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER && check.GetCommand() == nil
	u.health.mustRestart = isUnhealthy && causesRestart
}
