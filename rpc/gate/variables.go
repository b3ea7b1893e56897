package gate

import (
	"context"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/rpc/resource"
)

// HideVariables removes the values of environment variables from an answer, except those of VMs that the caller may change.
func HideVariables(ctx context.Context, answer any) {
	message, ok := answer.(proto.Message)
	caller := CallerOf(ctx)
	if !ok || caller.Role >= access.Deploy.Role() {
		return
	}
	if caller.Role < access.Edit.Role() || caller.gate == nil {
		resource.HideVariables(message)
		return
	}

	// Many answers have no VM, and so need no state.
	readState := sync.OnceValues(func() (*cluster.State, error) { return caller.gate.ReadGuards(ctx) })
	resource.HideVariablesOfAdmins(message, func(shown proto.Message) bool {
		view, err := readState()
		return err != nil || access.HasGuardedVariables(view, shown)
	})
}
