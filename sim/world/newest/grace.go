package newest

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// RequestedGrace returns the grace period in nanoseconds that a request has given to the guest of an incarnation and a run.
func RequestedGrace(a *logv1.Assignment, incarnation uint64, run uint32) (grace int64, ok bool) {
	request := a.GetPowerRequest()
	if request == nil || request.StopGraceMs == nil {
		return 0, false
	}
	isLaterGuest := incarnation > request.Revision || run > request.RunGeneration
	if isLaterGuest {
		return 0, false
	}

	period := time.Duration(*request.StopGraceMs) * time.Millisecond
	if bootspec.HasPrograms(a.Spec.GetBoot()) {
		period += 10 * time.Second // to write its files
	}
	return int64(period), true
}
