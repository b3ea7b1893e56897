package alert

import (
	"fmt"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// OfSlowDisks returns an alert for each voter whose disk is too slow for the cluster's lease. All advise the lease for the slowest one.
func OfSlowDisks(view *cluster.State, status core.Status) (alerts []*blixardv1.Alert) {
	hasElections := len(view.Meta().GetVoters()) > 1
	if !hasElections {
		return nil
	}

	var slowestMs uint32
	for _, disk := range status.SlowDisks {
		slowestMs = max(slowestMs, disk.WriteMs)
	}

	for _, disk := range status.SlowDisks {
		node := view.Node(disk.NodeId)
		if node == nil || view.Settings().GetLeaseMs() >= record.LeaseMsForWrites(disk.WriteMs) {
			continue
		}
		alerts = append(alerts, &blixardv1.Alert{
			Type:    diskSlow,
			Subject: "node/" + node.Name,
			Message: fmt.Sprintf("the disk of %s takes %d ms for a write, so the loss of the leader could suspend VMs", node.Name, disk.WriteMs),
			Advice: fmt.Sprintf("use a faster disk, or accept slower failovers with 'blixard cluster settings update --lease %ds'",
				record.AdvisedLeaseMs(slowestMs)/1000),
		})
	}
	return alerts
}
