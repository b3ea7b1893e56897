package daemon

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	// promotionTimeout limits one request for the credentials of a server.
	promotionTimeout = 10 * time.Second
	// maxPromotionPause is the longest time between two such requests.
	maxPromotionPause = 30 * time.Second
)

// addRole adds to the facts of a host whether its configuration keeps it from becoming a server.
func (d *daemon) addRole(o vmm.Observed) vmm.Observed {
	if o.Facts != nil && !d.cfg.hasRole(roleServer) {
		o.Facts = proto.CloneOf(o.Facts)
		o.Facts.HostOnly = true
	}
	return o
}

// followPromotion restarts the node of a promoted host as a server, in this process. VMs keep running.
// ctx ends with that node.
func (d *daemon) followPromotion(ctx context.Context, host *liveNode) {
	if !d.cfg.hasRole(roleServer) {
		d.log.Error("the cluster has promoted this host to a server: restart it without --role host")
		return
	}

	for pause := time.Second; ; pause = min(2*pause, maxPromotionPause) {
		err := d.becomeServer(ctx, host)
		if ctx.Err() != nil {
			return // a success stops the host's node too
		}

		d.log.Warn("failed to become a server; trying again", "error", err)
		if !ctxtime.Sleep(ctx, pause) {
			return
		}
	}
}

// becomeServer repeats the host's request to join, which now returns the credentials of a server.
func (d *daemon) becomeServer(ctx context.Context, host *liveNode) error {
	status := *host.loop.status.Load()
	id := status.Identity

	ctx, cancel := context.WithTimeout(ctx, promotionTimeout)
	defer cancel()
	servers := client.Dial(backend.ServerAddresses(status), d.tls)
	defer servers.Close()
	admission, err := memberService(servers).AddMember(ctx, &logv1.AddMemberRequest{
		Name:              id.Name,
		Address:           id.Address,
		Server:            true,
		Host:              true,
		MaxClusterVersion: cluster.MaxClusterVersion,
	})
	if err != nil {
		return err
	}

	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	isAdmitted := admission.Server && admission.Generation == id.Generation
	if !d.runs(host) || !isAdmitted {
		return errors.New("the cluster has not admitted this node as a server")
	}

	d.log.Info("the cluster has promoted this host: it continues as a server, and its VMs keep running")

	// The change renews no leases for as long as a restart. Without the longer lease, the VMs would only be suspended.
	host.awaitRestart(ctx)

	batch, err := d.takeAdmission(id, admission)
	if err != nil {
		return err
	}
	return d.reenterCluster(host, batch)
}
