package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// Restore starts a cluster from a backup on this node. The node must be in no cluster, or be a member in the
// backup. A member keeps its identity and the data of its VMs.
func (d *daemon) Restore(ctx context.Context, backup *cluster.State, hostsOff bool) (time.Duration, error) {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	defer d.leaving.Store(false)
	id, was, err := d.checkRestore(backup)
	if err != nil {
		return 0, err
	}
	if newer := d.rejoinedNodes(ctx, backup, id); len(newer) > 0 {
		return 0, failedPrecondition("the cluster has been restored already: "+strings.Join(newer, "; "),
			"run 'blixard cluster rejoin ADDRESS' with a server of the restored cluster; if all of its servers are lost too, restore on a new machine")
	}
	if alive := d.oldServers(ctx, backup, id.ID); len(alive) > 0 {
		return 0, failedPrecondition(fmt.Sprintf("the old cluster is still running: %s", strings.Join(alive, "; ")),
			"stop all of its servers first with 'blixard down --keep-vms', and start a surviving one again only for its 'blixard cluster rejoin': "+
				"as long as one of them can lead, hosts continue to run their VMs, and each VM would run twice")
	}
	if !backup.HasOnly(id.ID) {
		if err := d.openPort("", ""); err != nil {
			return 0, err
		}
		id.Address = d.self.Address
	}
	id, batch, err := core.Restore(id, backup, hostsOff, cluster.Level, readTime(bootClock{}))
	if err != nil {
		return 0, failedPrecondition(err.Error(), "give this node another --name, or another --role")
	}
	var wait time.Duration
	if backup.Meta().GetUnsettled() {
		wait = time.Duration(backup.SettledAfter()).Truncate(time.Millisecond)
	}
	if was != nil && d.Status().Identity.ClusterID != id.ClusterID {
		if err := d.replaceAllowed(api.Joining{}); err != nil {
			return 0, err
		}
		was.leaveNetworks()
	}
	if err := d.reenterCluster(was, batch); err != nil {
		return 0, err
	}
	d.leaving.Store(false)
	return wait, d.awaitLeader(ctx)
}

// checkRestore checks that this node can restore a backup. checkRestore returns the node's identity,
// and its live node or nil.
func (d *daemon) checkRestore(backup *cluster.State) (core.Identity, *liveNode, error) {
	id, was := d.self, d.live.Load()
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
	id.Server, id.Address = true, d.self.Address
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
	nodes, m := slices.Collect(backup.Servers), backup.Meta()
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

// UnrestoredNodes contacts the hosts that have not rejoined since a restore, and describes those that respond
// from an earlier generation of the cluster.
func (d *daemon) UnrestoredNodes(ctx context.Context, state *cluster.State) []string {
	silent, _ := state.OldHosts()
	m := state.Meta()
	return d.describeResponding(ctx, silent, func(r mtls.Subject) bool {
		return r.Cluster == m.GetClusterId() && r.Generation < m.GetGeneration()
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

// Rejoin asks a server of the restored cluster to readmit this node, which has survived from an earlier generation.
func (d *daemon) Rejoin(ctx context.Context, server, caFingerprint string) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	was, id := d.live.Load(), d.Status().Identity
	if id.ClusterID == "" || d.ended {
		return failedPrecondition("this node is not in a cluster", "blixard cluster join TOKEN")
	}
	d.rejoining.Store(true)
	defer d.rejoining.Store(false)
	credentials := d.tls.WithCA(cmp.Or(caFingerprint, d.tls.Fingerprint())) // the server may be new, so the CA verifies it
	if err := checkCA(ctx, server, credentials); err != nil {
		return err
	}
	if _, err := d.checkConnections(ctx, []string{server}, credentials); err != nil && !apierr.IsDenial(err) { // Readmit explains a denial
		return err
	}
	c := client.Dial([]string{server}, credentials)
	defer c.Close()
	members := client.Service(c, logv1connect.NewMemberServiceClient)
	r, err := members.Readmit(ctx, &logv1.ReadmitRequest{
		ClusterId: id.ClusterID, NodeId: id.ID, Generation: id.Generation,
		Member: &logv1.AddMemberRequest{Name: id.Name, Address: d.self.Address, Server: id.Server, Host: id.Host, Level: cluster.Level},
	})
	if detail, _ := apierr.Refused(err); !id.Server &&
		(caFingerprint != "" && detail.GetReason() == text.RejoinMember.Name || detail.GetReason() == text.RejoinUnknown.Name) {
		// The host may have missed only a change of the servers, and a member gets its admission again.
		if member, refusal := members.AddMember(ctx, &logv1.AddMemberRequest{Name: id.Name, Address: d.self.Address}); caFingerprint != "" {
			r, err = &logv1.ReadmitResponse{Member: member}, refusal
		} else if refusal == nil { // an evicted server has the CA that this host has stored
			return failedPrecondition("this host is still a member, and takes new servers only together with their CA",
				"if it has no lease, run 'blixard cluster ca fingerprint' on a server, and repeat this command with --ca-fingerprint FINGERPRINT")
		}
	}
	if connect.CodeOf(err) == connect.CodeUnauthenticated {
		return &apierr.Refusal{Detail: text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", text.RejoinUnknown, id.ID, id.Generation)}
	}
	if err != nil {
		return notAdmitted(server, err)
	}
	id.Address = d.self.Address
	batch, err := d.takeAdmission(id, r.GetMember())
	if err != nil {
		return err
	}
	return d.reenterCluster(was, batch)
}

// checkCA returns an error if a server has another CA. Later calls explain the other failures.
func checkCA(ctx context.Context, server string, credentials *mtls.TLS) error {
	conn, err := credentials.Dial(ctx, server, "http/1.1")
	if err == nil {
		return conn.Close()
	}
	if errors.Is(err, mtls.ErrReplaced) || errors.Is(err, mtls.ErrOtherCA) {
		return failedPrecondition(server+" does not have the CA of this node, or the one in --ca-fingerprint",
			"if it is a server of this cluster, run 'blixard cluster ca fingerprint' there, and repeat this command with --ca-fingerprint FINGERPRINT")
	}
	return nil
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
