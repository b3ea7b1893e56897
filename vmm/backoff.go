package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// recordFailedAttempt stores the newest exit as the last failure, and begins the backoff.
func (u *Unit) recordFailedAttempt(now int64) {
	u.status.lastFailure = &logv1.Failure{
		Attempt:  u.exitedAttempt,
		Reason:   string(u.lastExit.Reason),
		Message:  sanitizeMessage(u.lastExit.Message),
		ExitCode: u.lastExit.Code,
	}
	u.failWithBackoff(now, u.lastExit.Reason, u.lastExit.Message)
}

// failWithBackoff counts a failure, sets the phase to Failed and schedules the next try.
func (u *Unit) failWithBackoff(now int64, reason vocab.VMReason, message string) {
	u.failures++
	u.retryAt = now + backoffDelay(u.UID, u.failures)
	u.setStatus(logv1.Phase_PHASE_FAILED, reason, message)
}

// resetBackoff clears the failure count, and allows the next try at once.
func (u *Unit) resetBackoff() {
	u.failures = 0
	u.retryAt = 0
}

// resetFailuresIfStable clears the failure count once the instance has been ready for stableRun. An
// instance with a health check must also have passed it once.
func (u *Unit) resetFailuresIfStable(now int64) {
	if u.failures == 0 || u.readyAt == 0 {
		return
	}
	if !u.health.everPassed && u.healthCheck() != nil {
		return
	}
	if !u.waitsUntil(now, u.readyAt+stableRun) {
		u.failures = 0
	}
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
