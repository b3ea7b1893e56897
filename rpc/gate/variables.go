package gate

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/rpc/resource"
)

// HideVariables removes the values of environment variables from an answer, except those of VMs that the caller may change.
func HideVariables(ctx context.Context, answer any) {
	message, ok := answer.(proto.Message)
	role := CallerOf(ctx).Role
	if !ok || role >= access.Deploy.Role() {
		return
	}

	if role >= access.Edit.Role() {
		resource.HideVariablesOfAdmins(message)
	} else {
		resource.HideVariables(message)
	}
}
