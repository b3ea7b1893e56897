package daemon

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/network/links"
)

// The daemon implements api.Membership, here and in restore.go and port.go.

func (d *daemon) Init(ctx context.Context, founding core.Founding) error {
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
	id := d.self
	id.ClusterID, id.Generation, id.ID = newClusterID(), 1, cluster.FirstID
	var err error
	if founding.Routes, err = d.machineRanges(); err != nil {
		return err
	}
	batch, err := core.Found(id, founding, readTime(bootClock{}))
	if refusal := (core.Refusal{}); errors.As(err, &refusal) {
		return &apierr.Refusal{Detail: refusal.Cause}
	} else if err != nil {
		return &apierr.Refusal{Detail: &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_INVALID,
			Message: err.Error(), Advice: "correct the settings", Field: "settings"}}
	}
	if err := d.enterCluster(batch); err != nil {
		return err
	}
	return d.awaitLeader(ctx)
}

// initAlone creates a cluster of only this node, without opening a port.
func (d *daemon) initAlone() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	ca, err := gate.NewAuthority("")
	if err != nil {
		return err
	}
	return d.Init(ctx, core.Founding{CA: ca})
}

// machineRanges returns the addresses of this machine, and for a host also its routes. No routed network may overlap them.
func (d *daemon) machineRanges() (list []string, err error) {
	if d.self.Host {
		if list, err = links.Routes(); err != nil {
			return nil, fmt.Errorf("list the routes of this machine: %w", err)
		}
	}
	addresses, err := links.Addresses()
	if err != nil {
		return nil, fmt.Errorf("list the addresses of this machine: %w", err)
	}
	for _, a := range addresses {
		list = append(list, netip.PrefixFrom(a.Addr(), a.Addr().BitLen()).String())
	}
	return list, nil
}

// serverAddresses returns core.Config.MachineAddresses. The router of a host reports its addresses.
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

func (d *daemon) Join(ctx context.Context, invitation *mtls.Token, advertise string) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if err := d.checkNotMember(); err != nil {
		return err
	}
	if err := d.openPort(advertise, invitation.Addresses[0]); err != nil {
		return err
	}
	if IsLoopback(d.self.Address) && !IsLoopback(invitation.Addresses[0]) {
		return failedPrecondition("the servers can't reach this node at "+d.self.Address, "restart the node with --listen HOST:PORT")
	}
	if err := durable.WriteFile(d.joinIDFile(), nil, 0o600); err != nil {
		return err
	}
	routes, err := d.machineRanges()
	if err != nil {
		return err
	}
	c := client.Dial(invitation.Addresses, d.tls.WithToken(invitation))
	defer c.Close()
	r, err := client.Service(c, logv1connect.NewMemberServiceClient).AddMember(ctx, &logv1.AddMemberRequest{
		Name: d.self.Name, AnyName: d.cfg.AnyName, Address: d.self.Address,
		Server: d.self.Server, Host: d.self.Host, Level: cluster.Level, Routes: routes})
	if err != nil {
		return notAdmitted(strings.Join(invitation.Addresses, ", "), err)
	}
	batch, err := d.takeAdmission(d.self, r)
	if err != nil {
		return err
	}
	d.self.Name = r.Name
	return d.enterCluster(batch)
}

// notAdmitted returns why a server did not admit this node.
func notAdmitted(server string, err error) error {
	if detail, _ := apierr.Refused(err); detail != nil {
		return &apierr.Refusal{Detail: detail}
	}
	// Not UNAVAILABLE, which would mean that this node could not be asked.
	return failedPrecondition(fmt.Sprintf("cannot ask %s to admit this node: %v", server, errors.Unwrap(err)),
		"check that a server of the cluster listens there, and that no firewall blocks the port; then try again")
}

func (d *daemon) checkNotMember() error {
	switch live := d.live.Load(); {
	case d.ended:
		return context.Canceled
	case live != nil:
		return failedPrecondition("this node is already in the cluster "+live.loop.status.Load().Identity.ClusterID,
			"'blixard cluster status' shows the cluster; to join another one, start the node with an empty data directory")
	}
	return nil
}

func failedPrecondition(message, advice string) error {
	return &apierr.Refusal{Detail: &logv1.Error{
		Code: logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, Message: message, Advice: advice}}
}

// enterCluster writes the node's first batch to disk, and then starts the node as a restart would.
func (d *daemon) enterCluster(first core.Batch) error {
	d.disk.Write(first)
	err := d.disk.Close()
	d.disk = nil
	var image core.Image
	var in *inbox
	if err == nil {
		image, in, err = d.openDisk()
	}
	if err == nil {
		var id core.Identity
		if id, _, err = core.ReadIdentity(image); err == nil {
			err = d.startNode(id, image, in)
		}
	}
	if err != nil {
		d.reportFatal(err)
		return err
	}
	os.Remove(d.joinIDFile())
	return nil
}

// awaitLeader waits until the node has a leader, so that the client's next request succeeds.
func (d *daemon) awaitLeader(ctx context.Context) error {
	for d.Status().Leader == 0 {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(10 * time.Millisecond):
		}
	}
	return nil
}

func newClusterID() string {
	var b [16]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}
