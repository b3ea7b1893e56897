package alert

import (
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// OfSuperseded returns the last message of a server whose cluster was restored at another address.
func OfSuperseded(id core.Identity, restoredServer string) *blixardv1.WebhookMessage {
	message := &blixardv1.WebhookMessage{
		ClusterId: id.ClusterID,
		Firing: []*blixardv1.Alert{{
			Type:    superseded,
			Subject: "node/" + id.Name,
			Message: id.Name + " shuts down its VMs, because its cluster was restored from a backup at " + restoredServer,
			Advice: "to keep this cluster, switch that machine off and follow 'blixard cluster status' on each node; " +
				"to join the restored one, run 'blixard cluster rejoin " + advice.Word(restoredServer) + "'",
		}},
	}
	message.Text = describe(message)
	return message
}
