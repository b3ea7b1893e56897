package newest

import (
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// DesiredContainerOf returns the desired state for a container in a VM, an assignment or a snapshot, or nil.
func DesiredContainerOf(in interface {
	GetDesiredContainers() []*logv1.DesiredContainer
}, name string) *logv1.DesiredContainer {
	return record.Named(in.GetDesiredContainers(), name)
}

// StatusOf returns the stored status of a container, or nil.
func StatusOf(vm *logv1.VM, name string) *logv1.ContainerStatus {
	return record.Named(vm.GetStatus().GetContainers(), name)
}

// IsFinished reports whether the newest run of a container is recorded as finished. The desired state may be nil.
func IsFinished(desired *logv1.DesiredContainer) bool {
	return desired != nil && desired.FinishedRun == desired.RunGeneration
}
