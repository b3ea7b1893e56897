package network

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// ReplicaPlaces returns where replicas run, or will run after their moves.
func ReplicaPlaces(replicas []*logv1.VM, labels func(node uint64) map[string]string) (list []schedule.Replica) {
	for _, r := range replicas {
		p := r.Placement
		if record.IsMigrating(r) {
			p = r.Migration.Other
		}
		if p != nil && !p.Leaving && r.Run && !record.HasFinished(r) {
			list = append(list, schedule.Replica{UID: r.Uid, Host: p.NodeId, Zone: labels(p.NodeId)[schedule.ZoneLabel]})
		}
	}
	return list
}
