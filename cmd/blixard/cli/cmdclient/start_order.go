package cmdclient

import (
	"context"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/bootspec"
)

// StartOrder is the order in which the starts of several VMs must be requested, because a VM does not wait for a
// dependency that is still stopped.
type StartOrder struct {
	// Names has the VMs without dependencies in their given order, and then the others in the order of their deploy.
	Names []string
	rank  map[string]int
}

// NewStartOrder reads the VMs with some names. One that can't be read comes first, and its start reports the error.
func NewStartOrder(ctx context.Context, api client.API, names []string) StartOrder {
	order := StartOrder{Names: slices.Clone(names), rank: map[string]int{}}
	if len(names) < 2 {
		return order
	}

	for _, name := range names {
		vm, _ := api.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: name})
		mayWait := len(vm.GetSpec().GetStartAfter()) > 0 || bootspec.IsContainerName(name)
		if mayWait {
			order.rank[name] = 1 + rollout.RecordOf(vm.GetAnnotations()).Order
		}
	}
	slices.SortStableFunc(order.Names, func(a, b string) int { return order.rank[a] - order.rank[b] })
	return order
}

// MayBeAwaited reports whether another of the VMs may wait for the named one. The program of that VM must not wait for
// the command, which attaches only when all VMs have started.
func (o StartOrder) MayBeAwaited(name string) bool {
	return o.rank[name] < o.rank[o.Names[len(o.Names)-1]]
}
