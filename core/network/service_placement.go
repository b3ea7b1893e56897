package network

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// ReplicaPlaces returns where replicas run, or will run after their moves.
func ReplicaPlaces(replicas []*logv1.VM, labels func(node uint64) map[string]string) (list []schedule.Replica) {
	for _, vm := range replicas {
		placement := vm.Placement
		if record.IsMigrating(vm) {
			placement = vm.Migration.Other
		}
		if placement == nil || placement.Leaving || isStopped(vm) {
			continue
		}

		host := placement.NodeId
		list = append(list, schedule.Replica{UID: vm.Uid, Host: host, Zone: labels(host)[schedule.ZoneLabel]})
	}
	return list
}
