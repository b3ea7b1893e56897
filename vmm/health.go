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
// result is nil if that spec has no probe, or is no longer in the assignment. A replica keeps its check until the daemon restarts.
func (u *Unit) healthCheck() *blixardv1.Health {
	spec := u.Want.GetSpec()
	if g := u.Seen.SpecGeneration; g != u.Want.GetSpecGeneration() {
		if spec = nil; g == u.Want.GetFallback().GetSpecGeneration() {
			spec = u.Want.GetFallback().GetSpec()
		} else if u.isReplica() {
			return u.replica.check
		}
	}
	h := spec.GetHealth()
	if h.GetAgent() == nil && h.GetTcp() == nil && h.GetHttp() == nil && h.GetCommand() == nil {
		return nil
	}
	return resolveProbe(h, u.Want.GetInterfaces())
}

// resolveProbe returns h with the address at which this host reaches the guest. A probe without an
// address uses the first interface whose address the cluster has chosen.
func resolveProbe(h *blixardv1.Health, interfaces []*logv1.InterfaceConfig) *blixardv1.Health {
	if h.GetAgent() != nil || h.GetCommand() != nil || h.GetTcp().GetHost() != "" || h.GetHttp().GetHost() != "" {
		return h
	}
	for _, c := range interfaces {
		if a, err := netip.ParsePrefix(c.Address); err == nil {
			if h = logv1.Clone(h); h.GetTcp() != nil {
				h.GetTcp().Host = a.Addr().String()
			} else {
				h.GetHttp().Host = a.Addr().String()
			}
			break
		}
	}
	return h
}

// planHealth orders a Probe when one is due. A guest that is starting, paused or migrating is not
// probed.
func (u *Unit) planHealth(now int64, c Context) *Action {
	h := u.healthCheck()
	w := &u.health
	if h == nil {
		*w = health{}
		return nil
	}
	if w.state == logv1.HealthState_HEALTH_STATE_UNSPECIFIED {
		w.state = logv1.HealthState_HEALTH_STATE_UNKNOWN
	}
	if !u.Seen.Ready || u.Seen.Paused || u.Want.Paused || u.isMigratingOut() {
		w.probeID = 0 // ignore the result of a pending probe
		return nil
	}
	interval := max(int64(h.IntervalMs())*milli, milli)
	if h.StartIntervalMs() != 0 && u.isInStartPeriod(now, h) {
		interval = min(interval, int64(h.StartIntervalMs())*milli)
	}
	if h.GetCommand() != nil && w.nextProbeAt == 0 { // as in Docker, a program has one interval for its start
		w.nextProbeAt = u.readyAt + interval
	}
	if w.probeID != 0 && u.waitsUntil(now, w.probedAt+int64(h.TimeoutMs())*milli+probeLost) || u.waitsUntil(now, w.nextProbeAt) {
		return nil
	}
	a := u.newAction(c, Probe)
	a.Health = h
	a.MayBoot = !w.everPassed && now-u.readyAt < bootTimeout
	w.probeID = a.ID
	w.probedAt = now
	w.nextProbeAt = now + interval
	return a
}

func (u *Unit) isInStartPeriod(now int64, h *blixardv1.Health) bool {
	return !u.health.everPassed && now-max(u.readyAt, u.health.bootingAt) < int64(h.StartPeriodMs())*milli
}

// isMigratingOut reports whether the guest is being sent to another host. Probes are unreliable
// then: QEMU throttles a busy guest, and pauses it at the end.
func (u *Unit) isMigratingOut() bool {
	return u.Seen.HandedOver != 0 || u.Seen.Outgoing.Migration != 0 && !u.Seen.Outgoing.Failed
}

// finishProbe updates the health state with the result of a Probe.
func (u *Unit) finishProbe(now int64, d Done) {
	h := u.healthCheck()
	w := &u.health
	w.probeID = 0
	if h == nil || u.Seen.Liveness != Alive || !u.Seen.Ready || u.isMigratingOut() {
		return
	}
	if d.Unknown && h.GetCommand() != nil && now-u.readyAt < bootTimeout { // as in Docker, the start period is the program's
		w.bootingAt = now
	}
	late := now-w.probedAt > int64(h.TimeoutMs())*milli+probeSlack
	switch {
	case d.Err == "":
		w.successes = w.successes + 1
		w.failures = 0
		w.everPassed = true
		if w.successes >= h.HealthyThreshold {
			w.state = logv1.HealthState_HEALTH_STATE_HEALTHY
			w.message = ""
		}
	case d.Unknown, late:
	case u.isInStartPeriod(now, h):
	default:
		w.successes = 0
		w.failures = w.failures + 1
		if w.failures >= h.UnhealthyThreshold && w.state != logv1.HealthState_HEALTH_STATE_UNHEALTHY {
			w.message = sanitizeMessage(d.Err)
			w.state = logv1.HealthState_HEALTH_STATE_UNHEALTHY
		}
		restarts := u.Want.GetSpec().GetRestartPolicy() != blixardv1.RestartPolicy_RESTART_POLICY_NEVER && h.GetCommand() == nil
		w.mustRestart = w.failures >= h.UnhealthyThreshold && restarts
	}
}
