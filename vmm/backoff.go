package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// backoff delays the next try of a VM or a container that fails.
type backoff struct {
	failures uint32 // without a stable run between them
	retryAt  int64
}

// countFailure schedules the next try. Each name gets its own jitter.
func (b *backoff) countFailure(now int64, name string) {
	b.failures++
	b.retryAt = now + backoffDelay(name, b.failures)
}

// resetBackoff clears the failure count, and allows the next try at once.
func (b *backoff) resetBackoff() { *b = backoff{} }

// recordFailedAttempt stores the newest exit as the last failure, and begins the backoff.
func (u *Unit) recordFailedAttempt(now int64) {
	u.status.lastFailure = u.asFailure(u.lastExit, u.exitedAttempt)
	u.status.lastFailure.UnbootedKernel = u.unbootedKernel()
	u.failWithBackoff(now, u.lastExit.Reason, u.lastExit.Message)
	u.status.remedy = u.remedyFor(u.lastExit)
}

// failWithBackoff counts a failure, sets the phase to Failed and schedules the next try.
func (u *Unit) failWithBackoff(now int64, reason vocab.VMReason, message string) {
	u.countFailure(now, u.UID)
	u.setStatus(logv1.Phase_PHASE_FAILED, reason, message)
}

// hasBecomeStable reports whether the workload has been ready for stableRun. A workload with a health check in its spec must
// also have passed it once.
func (m *workload) hasBecomeStable(now int64) bool {
	if m.readyAt == 0 {
		return false
	}

	check := m.healthCheck()
	hasOwnCheck := check != nil && check != agentCheck
	if hasOwnCheck && !m.health.everPassed {
		return false
	}
	return !m.unit.waitsUntil(now, m.readyAt+stableRun)
}

// backoffDelay returns a delay that doubles with each failure. A jitter of ±10% is derived from the
// arguments.
func backoffDelay(uid string, failures uint32) int64 {
	const maxDoublings = 20 // far beyond lastBackoff, and far from an overflow
	delay := int64(firstBackoff) << min(failures-1, maxDoublings)
	delay = min(delay, lastBackoff)

	const steps = 1000
	shortest := delay - delay/10
	spread := delay / 5
	step := int64(jitterHash(uid, failures) % steps)
	return shortest + step*spread/steps
}

// jitterHash mixes its arguments in the manner of FNV-1a.
func jitterHash(uid string, failures uint32) uint32 {
	const (
		offsetBasis = 2166136261
		prime       = 16777619
	)

	hash := uint32(offsetBasis)
	for i := range len(uid) {
		hash = (hash ^ uint32(uid[i])) * prime
	}
	return (hash ^ failures) * prime
}
