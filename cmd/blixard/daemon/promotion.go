package daemon

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm"
)

// addRole adds to the facts of a host whether its configuration keeps it from becoming a server.
func (d *daemon) addRole(o vmm.Observed) vmm.Observed {
	if o.Facts != nil && !d.cfg.hasRole("server") {
		o.Facts = proto.CloneOf(o.Facts)
		o.Facts.HostOnly = true
	}
	return o
}

// followPromotion restarts the node of a promoted host as a server, in this process. VMs keep running.
// ctx ends with that node.
func (d *daemon) followPromotion(ctx context.Context, host *liveNode) {
	if !d.cfg.hasRole("server") {
		d.log.Error("the cluster has promoted this host to a server: restart it without --role host")
		return
	}
	for pause := time.Second; ; pause = min(2*pause, 30*time.Second) {
		err := d.becomeServer(ctx, host)
		if ctx.Err() != nil {
			return
		}
		d.log.Warn("failed to become a server; trying again", "error", err)
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// becomeServer repeats the host's request to join, which now returns the credentials of a server.
func (d *daemon) becomeServer(ctx context.Context, host *liveNode) error {
	st := *host.loop.status.Load()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	c := client.Dial(backend.ServerAddresses(st), d.tls)
	defer c.Close()
	r, err := client.Service(c, logv1connect.NewMemberServiceClient).AddMember(ctx, &logv1.AddMemberRequest{
		Name: st.Identity.Name, Address: st.Identity.Address, Server: true, Host: true, Level: cluster.Level})
	if err != nil {
		return err
	}
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if d.ended || d.live.Load() != host || !r.Server || r.Generation != st.Identity.Generation {
		return errors.New("the cluster has not admitted this node as a server")
	}
	d.log.Info("the cluster has promoted this host: it continues as a server, and its VMs keep running")
	batch, err := d.takeAdmission(st.Identity, r)
	if err != nil {
		return err
	}
	return d.reenterCluster(host, batch)
}
