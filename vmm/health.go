package vmm

import (
	"fmt"
	"net/netip"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// health is the health check state of a live workload. The state is reset when the workload exits or
// the daemon restarts.
type health struct {
	state       logv1.HealthState
	message     string // why the state is UNHEALTHY
	mustRestart bool   // the workload is being stopped because it is unhealthy
	everPassed  bool   // at least one probe has succeeded

	probeID             uint64 // ID of the pending Probe, or 0
	probedAt            int64  // when that Probe was issued
	nextProbeAt         int64  // earliest time of the next Probe
	bootingAt           int64  // when the guest last could not run the command of the check yet
	successes, failures uint32 // consecutive results
}

const (
	// probeSlack is how long after its timeout a failed probe still counts. The executor answers at the
	// timeout, so a later answer means that this host stalled.
	probeSlack = second
	// probeLost is how long after its timeout an unanswered probe is abandoned.
	probeLost = 60 * second
)

func (h *health) isHealthy() bool   { return h.state == logv1.HealthState_HEALTH_STATE_HEALTHY }
func (h *health) isUnhealthy() bool { return h.state == logv1.HealthState_HEALTH_STATE_UNHEALTHY }

// explain returns the exit of a workload that was stopped for its health. noun is "VM" or "container".
func (h *health) explain(exit *Exit, noun string) *Exit {
	return &Exit{
		Code:    max(exit.Code, 1),
		Reason:  vocab.Unhealthy,
		Message: fmt.Sprintf("the health check failed %d times in a row, so the %s was ended: %s", h.failures, noun, h.message),
	}
}

func usesAgent(check *blixardv1.Health) bool {
	return check.GetAgent() != nil || check.GetCommand() != nil
}

func usesNetwork(check *blixardv1.Health) bool {
	return check.GetTcp() != nil || check.GetHttp() != nil
}

// resolveProbe returns check with the address at which this host reaches the guest. A probe without an
// address uses the first interface whose address the cluster has chosen. The result is nil if check needs no probes.
func resolveProbe(check *blixardv1.Health, interfaces []*logv1.InterfaceConfig) *blixardv1.Health {
	if !usesAgent(check) && !usesNetwork(check) {
		return nil
	}

	hasAddress := check.GetTcp().GetHost() != "" || check.GetHttp().GetHost() != ""
	if usesAgent(check) || hasAddress {
		return check
	}

	for _, config := range interfaces {
		prefix, err := netip.ParsePrefix(config.Address)
		if err != nil {
			continue
		}

		resolved := proto.CloneOf(check)
		if resolved.GetTcp() != nil {
			resolved.GetTcp().Host = prefix.Addr().String()
		} else {
			resolved.GetHttp().Host = prefix.Addr().String()
		}
		return resolved
	}
	return check
}

// planHealth issues a Probe when one is due. A guest that is starting, switching, paused or migrating is not
// probed.
func (m *workload) planHealth(now int64, c Context) *Action {
	check := m.healthCheck()
	if check == nil {
		m.health = health{}
		return nil
	}
	if m.health.state == logv1.HealthState_HEALTH_STATE_UNSPECIFIED {
		m.health.state = logv1.HealthState_HEALTH_STATE_UNKNOWN
	}

	mayPauseSoon := m.unit.Want.Paused || m.unit.isMigratingOut()
	if !m.unit.isGuestRunning() || mayPauseSoon || m.unit.Seen.Switching {
		m.health.probeID = 0 // ignore the result of a pending probe
		return nil
	}
	if m.unit.mayBeFrozen(now, c) {
		m.ignorePendingProbes(now)
		return nil
	}

	// As in Docker, a program has one interval for its start.
	interval := m.probeInterval(now, check)
	if check.GetCommand() != nil && m.health.nextProbeAt == 0 {
		m.health.nextProbeAt = m.readyAt + interval
	}

	if m.health.probeID != 0 && m.unit.waitsUntil(now, m.probeDeadline(check)+probeLost) {
		return nil
	}
	if m.unit.waitsUntil(now, m.health.nextProbeAt) {
		return nil
	}

	action := m.newAction(c, Probe)
	action.Health = check
	action.MayBoot = !m.health.everPassed && m.mayStillBoot(now)

	m.health.probeID = action.ID
	m.health.probedAt = now
	m.health.nextProbeAt = now + interval
	return action
}

// probeInterval returns the time between two probes, which may be shorter during the start period.
func (m *workload) probeInterval(now int64, check *blixardv1.Health) int64 {
	intervalMs := max(check.IntervalMs(), 1)
	if check.StartIntervalMs() != 0 && m.isInStartPeriod(now, check) {
		intervalMs = min(intervalMs, check.StartIntervalMs())
	}
	return int64(intervalMs) * milli
}

// probeDeadline returns when the timeout of the newest Probe ends.
func (m *workload) probeDeadline(check *blixardv1.Health) int64 {
	return m.health.probedAt + int64(check.TimeoutMs())*milli
}

// mayStillBoot reports whether the workload became ready so recently that it may be booting.
func (m *workload) mayStillBoot(now int64) bool { return now-m.readyAt < bootTimeout }

// isInStartPeriod reports whether failed probes are still ignored. The first success ends that period.
func (m *workload) isInStartPeriod(now int64, check *blixardv1.Health) bool {
	begunAt := max(m.readyAt, m.health.bootingAt)
	return !m.health.everPassed && now-begunAt < int64(check.StartPeriodMs())*milli
}

// finishProbe updates the health state with the result of a Probe.
func (m *workload) finishProbe(now int64, d Done) {
	m.health.probeID = 0
	check := m.healthCheck()
	isReady := m.unit.Seen.Liveness == Alive && m.unit.Seen.Ready
	if check == nil || !isReady || m.unit.isMigratingOut() {
		return
	}

	// As in Docker, the start period is the program's. So the period begins again while the guest can't run the command.
	couldNotRun := d.Unknown && check.GetCommand() != nil
	if couldNotRun && m.mayStillBoot(now) {
		m.health.bootingAt = now
	}

	if d.Err == "" {
		m.countPassedProbe(check)
		return
	}

	hostStalled := now > m.probeDeadline(check)+probeSlack
	isInconclusive := d.Unknown || hostStalled
	if isInconclusive || m.isInStartPeriod(now, check) {
		return
	}
	m.countFailedProbe(check, d.Err)
}

func (m *workload) countPassedProbe(check *blixardv1.Health) {
	m.health.successes++
	m.health.failures = 0
	m.health.everPassed = true

	if m.health.successes >= check.HealthyThreshold {
		m.health.state = logv1.HealthState_HEALTH_STATE_HEALTHY
		m.health.message = ""
	}
}

func (m *workload) countFailedProbe(check *blixardv1.Health, why string) {
	m.health.successes = 0
	m.health.failures++

	isUnhealthy := m.health.failures >= check.UnhealthyThreshold
	if isUnhealthy && !m.health.isUnhealthy() {
		m.health.state = logv1.HealthState_HEALTH_STATE_UNHEALTHY
		m.health.message = sanitizeMessage(why)
	}

	// As in Docker, a failing command only changes the state.
	policy := m.spec().GetRestartPolicy()
	causesRestart := policy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER && check.GetCommand() == nil
	m.health.mustRestart = isUnhealthy && causesRestart
}
