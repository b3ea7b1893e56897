package gate

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/peer"
)

// knownMember returns the member with a key if this node has stored it, and otherwise nil. A server has
// stored all members, and a host only the servers.
func (g *Gate) knownMember(ctx context.Context, key string) *logv1.Node {
	if g.distrusts(key) {
		return nil
	}

	status := g.store.Status()
	if status.Identity.Server {
		view, err := g.store.State(ctx, staleRead)
		if err != nil {
			return nil
		}
		return view.Member(key)
	}

	for _, server := range status.Servers {
		if server.Key == key {
			return server
		}
	}
	return nil
}

// distrusts reports whether a key belongs to a stored server that may have been evicted: see mtls.Guard.
func (g *Gate) distrusts(key string) bool {
	if g.tls == nil || g.tls.Distrusts == nil {
		return false
	}
	return g.tls.Distrusts(key)
}

// VerifyNode returns an error unless a key belongs to the node that this one calls at an address. So neither
// a stranger nor another member can receive the requests for that node.
func (g *Gate) VerifyNode(ctx context.Context, address, key string) error {
	// A host has not stored the keys of other hosts, so the leader has named the key in the ticket.
	if ctx.Value(targetKey{}) == key {
		return nil
	}

	// The node may have joined a moment ago, so a server that lacks it asks the current state.
	node := g.knownMember(ctx, key)
	status := g.store.Status()
	mayBeNew := node == nil && status.Identity.Server && !slices.Contains(backend.ServerAddresses(status), address)
	if mayBeNew {
		err := g.store.CheckWithFreshRetry(ctx, func(view *cluster.State) *logv1.Error {
			node = view.Member(key)
			return view.Allowed(&logv1.Credential{Key: key}, access.AsNode)
		})
		if err != nil && !apierr.IsDenial(err) {
			return err
		}
	}

	if node == nil || node.Address != address {
		return fmt.Errorf("the node at %s does not have the key of the member with this address", address)
	}
	return nil
}

// admitPeer keeps unknown callers from the channel between nodes. Package core checks each message, so
// this needs no current state.
func (g *Gate) admitPeer(r *http.Request, caller Caller) error {
	if caller.Certificate == nil {
		return errUnknownPeer()
	}

	ctx := r.Context()
	if g.knownMember(ctx, caller.Credential.Key) != nil {
		return nil
	}

	// A host exchanges messages only with its servers.
	self := g.store.Identity()
	if self.ClusterID != "" && !self.Server {
		return errUnknownPeer()
	}

	// The caller may be newer than the local state. A removed host may connect too, to learn of its removal.
	if g.tls.IssuedToNode(caller.Certificate) {
		return nil
	}

	// The certificate may be from a new CA. Then a stored server must have signed the caller's admission.
	for _, endorsement := range peer.SenderOf(r, self).Endorsements {
		if cluster.IsServer(g.knownMember(ctx, endorsement.Signer)) {
			return nil
		}
	}
	return errUnknownPeer()
}

func errUnknownPeer() error {
	return apierr.Unauthenticated("the calling node is not a peer of this one: it is new, or was removed", "")
}
