package gate

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/rpc/resource"
)

// HideVariables removes the values of environment variables from an answer, unless the caller may edit VMs.
func HideVariables(ctx context.Context, answer any) {
	if m, ok := answer.(proto.Message); ok && CallerOf(ctx).Role < access.Edit.Role() {
		resource.HideVariables(m)
	}
}
