package daemon

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/vmm/network/links"
)

// The daemon implements api.Membership, here and in join.go, rejoin.go, restore.go, superseded.go and port.go.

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
	id.ClusterID = newClusterID()
	id.Generation = 1
	id.ID = cluster.FirstID
	var err error
	founding.Routes, err = d.machineRanges()
	if err != nil {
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

func (d *daemon) checkNotMember() error {
	switch live := d.live.Load(); {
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
		Code: logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, Message: message, Advice: advice}}
}

// enterCluster writes the node's first batch to disk, and then starts the node as a restart would.
func (d *daemon) enterCluster(first core.Batch) error {
	d.disk.Write(first)
	if err := d.startStoredNode(); err != nil {
		return err
	}
	os.Remove(d.joinIDFile())
	return nil
}

// startStoredNode opens the disk again, and starts its node. An error ends the daemon.
func (d *daemon) startStoredNode() (err error) {
	defer func() {
		if err != nil {
			d.reportFatal(err)
		}
	}()

	err = d.disk.Close()
	d.disk = nil
	if err != nil {
		return err
	}

	image, in, err := d.openDisk()
	if err != nil {
		return err
	}
	id, _, err := core.ReadIdentity(image)
	if err != nil {
		return err
	}
	return d.startNode(id, image, in)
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
