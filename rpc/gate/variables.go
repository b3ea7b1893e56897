package gate

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/rpc/resource"
)

// HideVariables removes the values of environment variables from an answer, unless the caller may edit VMs.
func HideVariables(ctx context.Context, answer any) {
	if CallerOf(ctx).Role >= access.Edit.Role() {
		return
	}
	if message, ok := answer.(proto.Message); ok {
		resource.HideVariables(message)
	}
}
