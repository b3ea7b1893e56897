package newest

import (
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// OrderOf returns the order for a container in a VM, an assignment or a snapshot, or nil.
func OrderOf(in interface {
	GetContainerOrders() []*logv1.ContainerOrder
}, name string) *logv1.ContainerOrder {
	return record.Named(in.GetContainerOrders(), name)
}

// StatusOf returns the stored status of a container, or nil.
func StatusOf(vm *logv1.VM, name string) *logv1.ContainerStatus {
	return record.Named(vm.GetStatus().GetContainers(), name)
}

// IsFinished reports whether the newest run of a container is recorded as finished. The order may be nil.
func IsFinished(order *logv1.ContainerOrder) bool {
	return order != nil && order.FinishedRun == order.RunGeneration
}
