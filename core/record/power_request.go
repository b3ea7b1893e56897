package record

import (
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// NewPowerRequest returns the options of the request with a revision, or nil if it has none. vm is the record
// before the request, or nil for a new VM.
func NewPowerRequest(vm *logv1.VM, revision uint64, stopGraceMs *uint32, awaitClient bool) *logv1.PowerRequest {
	if stopGraceMs == nil && !awaitClient {
		return nil
	}

	return &logv1.PowerRequest{
		Revision:      revision,
		RunGeneration: vm.GetRunGeneration() + vm.GetPlacement().GetStarts(),
		AwaitClient:   awaitClient,
		StopGraceMs:   LimitGrace(stopGraceMs),
	}
}

// AwaitsRequestedRestart reports whether the host of a VM has not reported the start for a user's restart yet.
func AwaitsRequestedRestart(vm *logv1.VM) bool {
	restart := vm.RestartMark
	if restart == nil || restart.Incarnation != vm.Placement.GetIncarnation().GetIndex() {
		return false
	}
	return vm.Status.GetAttempt() <= restart.Attempt || vm.Status.GetAssignmentRevision() < restart.Revision
}

// LimitGrace returns the nearest valid value for the grace period of a request, which may be nil.
func LimitGrace(ms *uint32) *uint32 {
	if ms == nil {
		return nil
	}
	return new(min(*ms, vmspec.MaxGraceMs))
}
