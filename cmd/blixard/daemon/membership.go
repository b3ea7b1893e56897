package daemon

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/loop"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/network/dns"
	"github.com/blixard/blixard/vmm/network/links"
)

// The daemon implements api.Membership, here and in join.go, rejoin.go, restore.go, superseded.go and port.go.

// Init creates a cluster with this node as its only member, and returns when the node is its leader.
func (d *daemon) Init(ctx context.Context, bootstrap core.BootstrapConfig) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if err := d.checkNotMember(); err != nil {
		return err
	}
	if !d.self.Server {
		return failedPrecondition("the first node of a cluster must be a server, and this node is not one", "serve --role server --role host")
	}

	if err := d.keyring.EnsureSecret(); err != nil {
		return err
	}
	batch, err := d.bootstrapBatch(bootstrap)
	if err != nil {
		return err
	}

	if err := d.enterCluster(batch); err != nil {
		return err
	}
	return d.awaitLeader(ctx)
}

// bootstrapBatch returns the first batch of this node in a new cluster.
func (d *daemon) bootstrapBatch(bootstrap core.BootstrapConfig) (core.Batch, error) {
	routes, err := d.machineRanges()
	if err != nil {
		return core.Batch{}, err
	}
	bootstrap.Routes = routes

	id := d.self
	id.ClusterID = newClusterID()
	id.Generation = 1
	id.ID = cluster.FirstID

	batch, err := core.Bootstrap(id, bootstrap, loop.ReadTime(bootClock{}))
	if refusal, ok := errors.AsType[core.Refusal](err); ok {
		return core.Batch{}, &apierr.Refusal{Detail: refusal.Cause}
	}
	if err != nil {
		return core.Batch{}, &apierr.Refusal{Detail: &logv1.Error{
			Code:    logv1.ErrorCode_ERROR_CODE_INVALID,
			Message: err.Error(),
			Advice:  "correct the settings",
			Field:   "settings",
		}}
	}
	return batch, nil
}

// initAlone creates a cluster of only this node, without opening a port.
func (d *daemon) initAlone() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	ca, err := gate.NewAuthority("")
	if err != nil {
		return err
	}
	return d.Init(ctx, core.BootstrapConfig{CA: ca})
}

// machineRanges returns the addresses of this machine, and for a host also its routes. No routed network may overlap them.
func (d *daemon) machineRanges() (list []string, err error) {
	if d.self.Host {
		list, err = links.Routes()
		if err != nil {
			return nil, fmt.Errorf("list the routes of this machine: %w", err)
		}
		list = append(list, vitalContacts()...)
	}

	addresses, err := links.Addresses()
	if err != nil {
		return nil, fmt.Errorf("list the addresses of this machine: %w", err)
	}
	for _, address := range addresses {
		ip := address.Addr()
		single := netip.PrefixFrom(ip, ip.BitLen()) // without the rest of its subnet
		list = append(list, single.String())
	}
	return list, nil
}

// vitalContacts returns the name servers and the SSH clients of this machine, each as a /32. They may be behind a wide
// route, and a network that hides them would lock the admin out.
func vitalContacts() (list []string) {
	contacts := links.SSHClients()
	for _, file := range []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"} {
		for _, server := range dns.HostResolvers(file)() {
			address, _ := netip.ParseAddrPort(server)
			contacts = append(contacts, address.Addr())
		}
	}

	for _, contact := range contacts {
		if contact.Is4() && contact.IsGlobalUnicast() {
			list = append(list, contact.String()+"/32")
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// serverAddresses returns core.Config.MachineAddresses. The list is empty for a host, whose router reports the addresses.
func serverAddresses(id core.Identity) (list []string, err error) {
	if id.Host {
		return nil, nil
	}

	addresses, err := links.Addresses()
	if err != nil {
		return nil, fmt.Errorf("list the addresses of this machine: %w", err)
	}
	for _, a := range addresses {
		list = append(list, a.String())
	}
	return list, nil
}

// checkNotMember returns an error unless the daemon is in no cluster, and can still start a node.
func (d *daemon) checkNotMember() error {
	live := d.live.Load()
	switch {
	case d.ended:
		return context.Canceled
	case d.behind.Load() != nil:
		return d.errNoNode()
	case live != nil:
		return failedPrecondition("this node is already in the cluster "+live.loop.status.Load().Identity.ClusterID,
			"'blixard cluster status' shows the cluster")
	}
	return nil
}

func failedPrecondition(message, advice string) error {
	return &apierr.Refusal{Detail: &logv1.Error{
		Code:    logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION,
		Message: message,
		Advice:  advice,
	}}
}

// memberService returns the service with which servers admit nodes, and renew their certificates.
func memberService(servers *client.Client) logv1connect.MemberServiceClient {
	return client.Service(servers, logv1connect.NewMemberServiceClient)
}

// awaitLeader waits until the node has a leader, so that the client's next request succeeds.
func (d *daemon) awaitLeader(ctx context.Context) error {
	for d.Status().Leader == 0 {
		if !ctxtime.Sleep(ctx, 10*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

func newClusterID() string {
	var b [16]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}
