package daemon

import (
	"context"
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
)

// specCheck returns rpc.Config.CheckVM. parser is nil without Nix.
func (l localHost) specCheck(parser *Parser) func(context.Context, *logv1.VMSpec) error {
	return func(ctx context.Context, spec *logv1.VMSpec) error {
		if err := l.grantShares(ctx, spec); err != nil || parser == nil {
			return err
		}
		return parser.Check(ctx, spec)
	}
}

// grantShares lets this host serve the shares of a spec that name the caller as their user, and rejects those of other users.
func (l localHost) grantShares(ctx context.Context, spec *logv1.VMSpec) error {
	for _, share := range spec.GetShares() {
		if share.User == "" {
			continue
		}
		caller := gate.CallerOf(ctx)
		if !caller.Local || fmt.Sprint(caller.Peer.UID) != share.User {
			return apierr.PermissionDenied(fmt.Sprintf("the share of %s has the rights of the user %s of its host", share.Source, share.User),
				"repeat the command on that host as that user, without --server")
		}
		h, err := l.runner()
		if err == nil {
			err = h.GrantShare(share, caller.Peer.UID, caller.Peer.GID)
		}
		if err != nil {
			return apierr.FailedPrecondition(err.Error(), "")
		}
	}
	return nil
}
