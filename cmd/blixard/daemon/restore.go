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
	defer d.leaving.Store(false)
	id, was, err := d.checkRestore(backup)
	if err != nil {
		return err
	}

	if newer := d.rejoinedNodes(ctx, backup, id); len(newer) > 0 {
		return failedPrecondition("the cluster has been restored already: "+strings.Join(newer, "; "),
			"run 'blixard cluster rejoin ADDRESS' with a server of the restored cluster; if all of its servers are lost too, restore on a new machine")
	}
	if alive := d.oldServers(ctx, backup, id.ID); len(alive) > 0 {
		return failedPrecondition(fmt.Sprintf("the old cluster is still running: %s", strings.Join(alive, "; ")),
			"stop all of its servers first with 'blixard down --keep-vms', and start a surviving one again only for its 'blixard cluster rejoin': "+
				"as long as one of them can lead, hosts continue to run their VMs, and each VM would run twice")
	}

	if !backup.HasOnly(id.ID) {
		if err := d.openPort("", ""); err != nil {
			return err
		}
		id.Address = d.self.Address
	}

	now := readTime(bootClock{})
	proof, err := gate.AuthorityOf(backup).ProveRestore(backup.Meta().ClusterId, backup.NextGeneration(now.Wall))
	if err != nil {
		return fmt.Errorf("sign with the CA of the backup: %w", err)
	}
	id, batch, err := core.Restore(id, backup, core.Restoring{Level: cluster.Level, LocalUser: localUser, Proof: proof}, now)
	if err != nil {
		return failedPrecondition(err.Error(), "give this node another --name, or another --role")
	}

	if was != nil && d.Status().Identity.ClusterID != id.ClusterID {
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
	d.leaving.Store(false)
	return d.awaitLeader(ctx)
}

// endBeforeRestore ends the node and its VMs. The new generation exists only with its first batch, so the node needs no
// marker. After a failure the old node runs again, and can still provide its own state.
func (d *daemon) endBeforeRestore() error {
	id := d.Status().Identity
	wasRunning := d.live.Load() != nil
	if wasRunning {
		d.showSuperseded(id, "wait until its guests have shut down, and continue with 'blixard cluster restore'")
	}

	err := d.endNodeAndVMs(id)
	if err == nil {
		return CancelShutdown(d.cfg, io.Discard)
	}
	if wasRunning && d.disk != nil {
		_ = d.startStoredNode() // an error ends the daemon
	}
	return err
}

// checkRestore checks that this node can restore a backup. checkRestore returns the node's identity,
// and its live node or nil.
func (d *daemon) checkRestore(backup *cluster.State) (core.Identity, *liveNode, error) {
	id := d.self
	was := d.live.Load()
	if d.ended {
		return id, nil, context.Canceled
	}
	if !id.Server {
		return id, nil, failedPrecondition("a cluster can only be restored on a server, and this node is not one", "serve --role server --role host")
	}
	m := backup.Meta()
	if level := m.GetSettings().GetLevel(); level > cluster.Level {
		return id, nil, failedPrecondition(fmt.Sprintf("the backup has level %d, and this version of Blixard supports only level %d", level, cluster.Level),
			"use a backup from before the upgrade, or install the newer version on this node")
	}
	if d.Status().Identity.ClusterID == "" {
		return id, nil, nil
	}
	if was != nil && d.Status().Identity.ClusterID != m.GetClusterId() && d.isAlone() { // this machine has tried 'run' or 'cluster init'
		return id, was, d.checkEmpty(context.Background())
	}
	id = d.Status().Identity
	id.Server = true
	id.Address = d.self.Address
	switch n := backup.Node(id.ID); {
	case id.ClusterID != m.GetClusterId() || n == nil:
		return id, nil, failedPrecondition(fmt.Sprintf("this node is %s of the cluster %s, and is not in the backup", id.Name, id.ClusterID),
			"restore on a node that is in the backup, or on a new one with an empty data directory")
	case id.Generation > m.GetGeneration():
		return id, nil, failedPrecondition(fmt.Sprintf("this node already has generation %d, and the backup has generation %d", id.Generation,
			m.GetGeneration()),
			"the cluster has been restored already: 'blixard cluster status' shows it")
	}
	return id, was, nil
}

// rejoinedNodes returns a sentence for each node that has a newer generation than the backup, if self is a member.
// The servers of that generation may be machines that the backup lacks.
func (d *daemon) rejoinedNodes(ctx context.Context, backup *cluster.State, self core.Identity) []string {
	if self.ClusterID != backup.Meta().GetClusterId() {
		return nil
	}
	return d.describeResponding(ctx, slices.Collect(backup.Nodes), func(r mtls.Subject) bool {
		return r.Cluster == self.ClusterID && r.Generation > backup.Meta().GetGeneration()
	})
}

// oldServers returns a sentence for each node of the backup that responds as a server, except this node. A
// host may have been promoted since, and such servers can have a quorum of their own.
func (d *daemon) oldServers(ctx context.Context, backup *cluster.State, self uint64) []string {
	nodes := slices.Collect(backup.Servers)
	m := backup.Meta()
	for n := range backup.Nodes {
		if n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED && !n.Lost {
			nodes = append(nodes, n)
		}
	}
	nodes = slices.DeleteFunc(nodes, func(n *logv1.Node) bool { return n.Id == self })
	return d.describeResponding(ctx, nodes, func(r mtls.Subject) bool {
		return r.Kind == mtls.Server && r.Cluster == m.GetClusterId() && r.Generation >= m.GetGeneration()
	})
}

// UnrestoredNodes contacts the machines that have not rejoined since a restore, and describes those that respond
// from another generation of the cluster.
func (d *daemon) UnrestoredNodes(ctx context.Context, state *cluster.State) []string {
	meta := state.Meta()
	return d.describeResponding(ctx, meta.GetRecovery().GetOldMachines(), func(r mtls.Subject) bool {
		return r.Cluster == meta.GetClusterId() && r.Generation != meta.GetGeneration()
	})
}

// describeResponding returns a sentence for each node that responds with a certificate that satisfies listed.
func (d *daemon) describeResponding(ctx context.Context, nodes []*logv1.Node, listed func(mtls.Subject) bool) (alive []string) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	nodes, subjects := backend.Responding(ctx, d.tls, nodes)
	for i, n := range nodes {
		if listed(subjects[i]) {
			alive = append(alive, fmt.Sprintf("%s responds at %s, with generation %d", n.Name, n.Address, subjects[i].Generation))
		}
	}
	return alive
}

// reenterCluster shuts down the old node, if any, and starts the node with a new first batch. VMs
// keep running.
func (d *daemon) reenterCluster(was *liveNode, first core.Batch) error {
	if was != nil {
		if err := d.retireNode(was); err != nil {
			return err
		}
	}
	return d.enterCluster(first)
}

// retireNode shuts down a node, and opens the disk again for the next one. VMs keep running.
func (d *daemon) retireNode(was *liveNode) error {
	d.live.Store(nil)
	was.stopNode()
	was.close()
	err := d.disk.Close()
	d.disk = nil
	if err == nil {
		_, _, err = d.openDisk()
	}
	if err != nil {
		d.reportFatal(err)
	}
	return err
}
