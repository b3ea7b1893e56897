package daemon

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/loop"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
)

// Restore starts a cluster from a backup on this node. The node must be in no cluster, or be a member in the
// backup. A member shuts down its guests, and keeps its identity and their disks.
func (d *daemon) Restore(ctx context.Context, backup *cluster.State, localUser string) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	defer d.leaving.Store(false) // checkRestore may set it

	// The state of a trial stays one, so it may replace a trial that has lost its quorum.
	if err := d.checkNoTrial(); err != nil && !backup.IsTrial() {
		return err
	}
	id, old, err := d.checkRestore(backup)
	if err != nil {
		return err
	}
	if err := d.checkNoClusterResponds(ctx, backup, id); err != nil {
		return err
	}

	// The other nodes of the backup need a port to rejoin at.
	if !backup.HasOnly(id.ID) {
		if err := d.openPort(noAdvertise, noServer); err != nil {
			return err
		}
		id.Address = d.self.Address
	}
	id, batch, err := restoringBatch(id, backup, localUser)
	if err != nil {
		return err
	}

	// The flags that were stored for the node's own cluster don't apply to another one.
	changesCluster := old != nil && d.Status().Identity.ClusterID != id.ClusterID
	if changesCluster {
		if err := d.replaceAllowed(api.Joining{}); err != nil {
			return err
		}
	}

	if err := d.endBeforeRestore(); err != nil {
		return err
	}
	if err := d.enterCluster(batch); err != nil {
		return err
	}
	d.leaving.Store(false) // the new node takes changes at once
	return d.awaitLeader(ctx)
}

// checkNoClusterResponds returns an error if the nodes of a backup show that its cluster still runs, or runs again.
func (d *daemon) checkNoClusterResponds(ctx context.Context, backup *cluster.State, self core.Identity) error {
	if newer := d.rejoinedNodes(ctx, backup, self); len(newer) > 0 {
		return failedPrecondition("the cluster has been restored already: "+strings.Join(newer, "; "),
			"run 'blixard cluster rejoin ADDRESS' with a server of the restored cluster; if all of its servers are lost too, restore on a new machine")
	}
	if alive := d.oldServers(ctx, backup, self.ID); len(alive) > 0 {
		return failedPrecondition("the old cluster is still running: "+strings.Join(alive, "; "),
			"stop all of its servers first with 'blixard node stop --keep-vms', and start a surviving one again only for its 'blixard cluster rejoin': "+
				"as long as one of them can lead, hosts continue to run their VMs, and each VM would run twice")
	}
	return nil
}

// restoringBatch returns the identity and the first batch of the node that starts the next generation of a backup.
func restoringBatch(id core.Identity, backup *cluster.State, localUser string) (core.Identity, core.Batch, error) {
	now := loop.ReadTime(bootClock{})
	proof, err := gate.AuthorityOf(backup).ProveRestore(backup.Meta().ClusterId, backup.NextGeneration(now.Wall))
	if err != nil {
		return id, core.Batch{}, fmt.Errorf("sign with the CA of the backup: %w", err)
	}

	restoring := core.Restoring{MaxClusterVersion: cluster.MaxClusterVersion, LocalUser: localUser, Proof: proof}
	id, batch, err := core.Restore(id, backup, restoring, now)
	if err != nil {
		return id, core.Batch{}, failedPrecondition(err.Error(), "give this node another --name, or another --role")
	}
	return id, batch, nil
}

// endBeforeRestore ends the node and its VMs. The new generation exists only with its first batch, so the node needs no
// marker. After a failure the old node runs again, and can still provide its own state.
func (d *daemon) endBeforeRestore() error {
	id := d.Status().Identity
	wasRunning := d.live.Load() != nil
	if wasRunning {
		d.showSuperseded(id, "wait until its guests have shut down, and continue with 'blixard cluster restore'")
	}

	if err := d.endNodeAndVMs(id); err != nil {
		if wasRunning && d.disk != nil {
			_ = d.startStoredNode() // an error ends the daemon
		}
		return err
	}
	return CancelShutdown(d.cfg, io.Discard)
}

// checkRestore checks that this node can restore a backup. The results are the identity with which the node does
// that, and the node that runs now, or nil.
func (d *daemon) checkRestore(backup *cluster.State) (core.Identity, *liveNode, error) {
	id := d.self
	old := d.live.Load()
	if d.ended {
		return id, nil, context.Canceled
	}
	if !id.Server {
		return id, nil, failedPrecondition("a cluster can only be restored on a server, and this node is not one", "serve --role server --role host")
	}
	meta := backup.Meta()
	if version := meta.GetSettings().GetClusterVersion(); version > cluster.MaxClusterVersion {
		return id, nil, failedPrecondition(
			fmt.Sprintf("the backup has cluster version %d, and this version of Blixard supports only %d", version, cluster.MaxClusterVersion),
			"use a backup from before the upgrade, or install the newer version on this node")
	}

	present := d.Status().Identity
	if present.ClusterID == "" {
		return id, nil, nil
	}

	// A machine that has only tried 'run' or 'cluster init' counts as a new one, if its own cluster is empty.
	runsOtherCluster := old != nil && present.ClusterID != meta.GetClusterId()
	if runsOtherCluster && d.isAlone() {
		return id, old, d.checkEmpty(context.Background())
	}

	if err := checkMemberOfBackup(present, backup); err != nil {
		return id, nil, err
	}
	id = present
	id.Server = true
	id.Address = d.self.Address
	return id, old, nil
}

// checkMemberOfBackup returns an error unless a backup lists the node, and is not of an earlier generation than the node.
func checkMemberOfBackup(id core.Identity, backup *cluster.State) error {
	meta := backup.Meta()
	if id.ClusterID != meta.GetClusterId() || backup.Node(id.ID) == nil {
		return failedPrecondition(
			fmt.Sprintf("this node is %s of the cluster %s, and is not in the backup", id.Name, id.ClusterID),
			"restore on a node that is in the backup, or on a new one with an empty data directory")
	}
	if id.Generation > meta.GetGeneration() {
		return failedPrecondition(
			fmt.Sprintf("this node already has generation %d, and the backup has generation %d", id.Generation, meta.GetGeneration()),
			"the cluster has been restored already: 'blixard cluster status' shows it")
	}
	return nil
}

// rejoinedNodes returns a sentence for each node that has a newer generation than the backup, if self is a member.
// The servers of that generation may be machines that the backup lacks.
func (d *daemon) rejoinedNodes(ctx context.Context, backup *cluster.State, self core.Identity) []string {
	if self.ClusterID != backup.Meta().GetClusterId() {
		return nil
	}
	return d.describeResponding(ctx, slices.Collect(backup.Nodes), func(node mtls.Subject) bool {
		return node.Cluster == self.ClusterID && node.Generation > backup.Meta().GetGeneration()
	})
}

// oldServers returns a sentence for each node of the backup that responds as a server, except this node. A
// host may have been promoted since, and such servers can have a quorum of their own.
func (d *daemon) oldServers(ctx context.Context, backup *cluster.State, selfID uint64) []string {
	candidates := slices.Collect(backup.Servers)
	for node := range backup.Nodes {
		isOnlyHost := node.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED
		if isOnlyHost && !node.Lost {
			candidates = append(candidates, node)
		}
	}
	candidates = slices.DeleteFunc(candidates, func(node *logv1.Node) bool { return node.Id == selfID })

	meta := backup.Meta()
	return d.describeResponding(ctx, candidates, func(node mtls.Subject) bool {
		isOfCluster := node.Cluster == meta.GetClusterId() && node.Generation >= meta.GetGeneration()
		return isOfCluster && node.Kind == mtls.Server
	})
}

// UnrestoredNodes contacts the machines that have not rejoined since a restore, and describes those that respond
// from another generation of the cluster.
func (d *daemon) UnrestoredNodes(ctx context.Context, state *cluster.State) []string {
	meta := state.Meta()
	return d.describeResponding(ctx, meta.GetRecovery().GetOldMachines(), func(node mtls.Subject) bool {
		return node.Cluster == meta.GetClusterId() && node.Generation != meta.GetGeneration()
	})
}

// probeTimeout is how long describeResponding waits for the nodes.
const probeTimeout = 3 * time.Second

// describeResponding returns a sentence for each node that responds with a certificate whose subject matches.
func (d *daemon) describeResponding(ctx context.Context, nodes []*logv1.Node, matches func(mtls.Subject) bool) []string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	responding, subjects := backend.Responding(ctx, d.tls, nodes)

	var sentences []string
	for i, node := range responding {
		if matches(subjects[i]) {
			sentences = append(sentences, fmt.Sprintf("%s responds at %s, with generation %d", node.Name, node.Address, subjects[i].Generation))
		}
	}
	return sentences
}
