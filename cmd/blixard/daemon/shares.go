package daemon

import (
	"context"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/shim"
)

// grantShare records on this host that VMs may use a shared directory with the rights of the user who calls
// on the local socket.
func (l localHost) grantShare(share *blixardv1.Share, peer socket.Peer, validateOnly bool) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	if err := host.WhyNoShares(); err != nil {
		return err
	}
	user := shim.User{UID: peer.UID, GID: peer.GID, Groups: peer.Groups}
	if err := isolate.CheckOwner(user); err != nil {
		return err
	}

	if validateOnly {
		return nil
	}
	return host.ShareGrants().Add(share, user)
}

// grantLifetime is how long the request that has granted a share may take to create its VM.
const grantLifetime = time.Minute

// sweepGrants deletes the grants that no VM uses, until ctx ends.
func (d *daemon) sweepGrants(ctx context.Context, grants isolate.Grants) {
	inUse := func() ([]*blixardv1.Share, error) { return d.sharesInUse(ctx) }
	ticks := time.Tick(grantLifetime)
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-ticks:
			err := grants.Sweep(now.Add(-grantLifetime), inUse)
			if err != nil && ctx.Err() == nil {
				d.log.Warn("failed to delete the grants of unused shares", "error", err)
			}
		}
	}
}

// sharesInUse returns the shares of all VMs of the cluster.
func (d *daemon) sharesInUse(ctx context.Context) ([]*blixardv1.Share, error) {
	ctx, cancel := context.WithTimeout(ctx, backend.DecisionTimeout)
	defer cancel()
	view, err := d.Read(ctx, currentRead)
	if err != nil {
		return nil, err
	}

	var shares []*blixardv1.Share
	view.VMs("", func(vm *logv1.VM) bool {
		specs, _ := gate.RunningSpecs(view.VMDetails(vm.Name))
		for _, spec := range specs {
			shares = append(shares, spec.AttachedShares()...)
		}
		return true
	})
	return shares, nil
}

func (l localHost) InspectShare(ctx context.Context, req *hostv1.InspectShareRequest) (*hostv1.InspectShareResponse, error) {
	host, err := l.executor()
	if err != nil {
		return nil, err
	}
	return host.InspectShare(ctx, req), nil
}

func (l localHost) StageShare(ctx context.Context, staged *hostv1.StagedShare, next func() (*logv1.VolumeData, error)) ([]string, error) {
	host, err := l.executor()
	if err != nil {
		return nil, err
	}
	return host.StageShare(ctx, staged, next)
}

func (l localHost) FinishShare(req *hostv1.FinishShareRequest) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.FinishShare(req)
}

func (l localHost) AcceptShare(req *hostv1.AcceptShareRequest) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	return host.AcceptShare(req.Vm, req.Path)
}
