package alert

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// waitingRepairs has the repaired defaults that stay as they were until the cluster has their version. Each describes the old behaviour.
var waitingRepairs = []struct {
	version uint32
	what    string
}{
	{record.TrashClusterVersion, "a full host purges the copies in its trash without an event, and doesn't spare the last one"},
	{vmspec.OneOffClusterVersion, "a command of 'run' or 'compose run' is still repeated after a reboot or a failover"},
	{network.PublicSourcesClusterVersion, "a client from the internet still gets a private address when one host passes it on to another"},
	{vmspec.ShareBackupClusterVersion, "backups still turn the hard links in a VM's own directory into separate files"},
	{vmspec.ScratchClusterVersion, "copies are still accepted for a NixOS VM that can't start with them, because its preStart deletes an image"},
}

// ofUpgrade returns an alert if all members support a higher cluster version, for which repairs wait.
func ofUpgrade(view *cluster.State) []*blixardv1.Alert {
	version := view.Settings().GetClusterVersion()
	var waiting []string
	for _, repair := range waitingRepairs {
		if version < repair.version {
			waiting = append(waiting, repair.what)
		}
	}

	hasCluster := version != 0
	if !hasCluster || len(waiting) == 0 || view.MemberBelow(cluster.MaxClusterVersion) != nil {
		return nil
	}
	return []*blixardv1.Alert{{
		Type:    upgradeUnfinished,
		Subject: "cluster",
		Message: fmt.Sprintf("all nodes are upgraded, but until the cluster has version %d, %s",
			cluster.MaxClusterVersion, strings.Join(waiting, "; ")),
		Advice: fmt.Sprintf("run 'blixard cluster settings update --cluster-version %d'; no node can return to the older Blixard afterwards",
			cluster.MaxClusterVersion),
	}}
}
