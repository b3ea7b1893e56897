package hostapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// A revocation is committed before it is enforced. Each server admits callers by its own copy of the state, an open
// request is checked only from time to time, and a host takes a new CA after its next Grant. All of that happens by
// itself, but only the node can tell when it has happened. So a command asks each node before it reports success.

const (
	// confirmTimeout bounds the call to one node.
	confirmTimeout  = 3 * time.Second
	maxConfirmCalls = 64

	routerWait         = time.Second
	routerPollInterval = 20 * time.Millisecond
)

// VerifyRevocations returns the nodes that don't confirm all revocations so far, by name.
func (k *Keys) VerifyRevocations(ctx context.Context, req *blixardv1.VerifyRevocationsRequest) ([]*blixardv1.UnconfirmedNode, error) {
	view, err := k.store.State(ctx, linearizableRead)
	if err != nil {
		return nil, err
	}
	candidates := view.Nodes
	if req.OnlyServers {
		candidates = view.Servers
	}

	// A machine from before a restore accepts no server of this generation, and gets the CA with its rejoin.
	isOldMachine := map[uint64]bool{}
	for _, machine := range view.Meta().GetRecovery().GetOldMachines() {
		isOldMachine[machine.Id] = true
	}
	nodes := slices.DeleteFunc(slices.Collect(candidates), func(node *logv1.Node) bool { return node.Lost || isOldMachine[node.Id] })
	slices.SortFunc(nodes, func(a, b *logv1.Node) int { return cmp.Compare(a.Name, b.Name) })

	want := &hostv1.ConfirmRevocationsRequest{CaFingerprint: gate.AuthorityOf(view).Fingerprint()}
	if req.Filters {
		want.NetworkRevision = view.Meta().NetworkRevision
	}

	failures := make([]error, len(nodes))
	var calls errgroup.Group
	calls.SetLimit(maxConfirmCalls)
	for i, node := range nodes {
		calls.Go(func() error {
			failures[i] = k.askToConfirm(ctx, node, want)
			return nil
		})
	}
	_ = calls.Wait() // the errors are in failures

	var unconfirmed []*blixardv1.UnconfirmedNode
	for i, node := range nodes {
		if failures[i] != nil {
			message := fmt.Sprintf("%.200s", cause(failures[i])) // a host is not trusted with the length
			unconfirmed = append(unconfirmed, &blixardv1.UnconfirmedNode{Name: node.Name, Message: message, Unreachable: k.client.IsSilent(node)})
		}
	}
	return unconfirmed, nil
}

func (k *Keys) askToConfirm(ctx context.Context, node *logv1.Node, want *hostv1.ConfirmRevocationsRequest) error {
	if k.client.isSelf(node) {
		return k.confirmRevocations(ctx, want)
	}
	if k.client.IsSilent(node) {
		return errors.New("does not respond to the cluster")
	}

	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	_, err := k.client.service(node.Address, noObject).ConfirmRevocations(ctx, want)
	if err != nil && ctx.Err() != nil {
		return errors.New("has not responded in time")
	}
	return err
}

func (s service) ConfirmRevocations(ctx context.Context, req *hostv1.ConfirmRevocationsRequest) (*hostv1.ConfirmRevocationsResponse, error) {
	return &hostv1.ConfirmRevocationsResponse{}, refusal(s.keys.confirmRevocations(ctx, req))
}

// confirmRevocations returns nil if this node has the wanted CA and filters, and serves no caller whose right has ended.
func (k *Keys) confirmRevocations(ctx context.Context, want *hostv1.ConfirmRevocationsRequest) error {
	// After this read, the state by which the gate decides has each revocation.
	if k.store.Identity().Server {
		if _, err := k.store.State(ctx, linearizableRead); err != nil {
			return err
		}
	}

	// The Grant that has named the CA has also dropped an evicted server, so the requests are checked afterwards.
	hasCA := k.client.tls == nil || k.client.tls.HasStoredCA(want.CaFingerprint)
	k.client.gate.EndRevokedRequests()
	if !hasCA {
		return errors.New("has not stored the present CA")
	}
	return k.awaitRouted(ctx, want.NetworkRevision)
}

// awaitRouted gives the router of a host a moment to apply a revision. In a busy cluster, some host always lacks the newest one.
func (k *Keys) awaitRouted(ctx context.Context, revision uint64) error {
	ctx, cancel := context.WithTimeout(ctx, routerWait)
	defer cancel()

	for k.store.Identity().Host && k.store.Status().RoutedRevision < revision {
		if !ctxtime.Sleep(ctx, routerPollInterval) {
			return errors.New("has not applied the present filters")
		}
	}
	return nil
}
