package daemon

import (
	"context"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// blockDir has the blocks of microvm.nix's services, in the data directory. The module services.blixard names it too. It is
// not in hostDir, because a block must stay when the node joins another cluster.
const blockDir = "blocked"

// KeepBlocks implements hostapi.Blocks.
func (l localHost) KeepBlocks(ctx context.Context, wanted []*blixardv1.BlockedService) ([]*blixardv1.BlockedService, error) {
	host, err := l.executor()
	if err != nil && l.daemon.cfg.IsHost() { // passes by itself, so it must raise no alert
		return nil, apierr.Unavailable("the node is not running", "")
	}
	if err != nil {
		return nil, err
	}
	return host.Blocks().Keep(ctx, wanted)
}

// LiftBlock implements hostapi.Blocks.
func (l localHost) LiftBlock(ctx context.Context, service, vmUID string) error {
	host, err := l.executor()
	if err != nil {
		return err
	}
	if err := host.Blocks().Lift(ctx, service, vmUID); err != nil {
		return err
	}

	l.daemon.log.Info("lifted the block of a service of microvm.nix", "service", service)
	return nil
}
