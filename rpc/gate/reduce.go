package gate

import (
	"context"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Reduce returns what the caller may read of the answer at a path, and does not change the answer. A caller reads the whole
// of a resource only if it may change that resource. Of any other, it reads the fields that resource.Reduce lists.
func Reduce[M proto.Message](ctx context.Context, path string, answer M) M {
	// The owner of a machine has no role while it creates, joins or restores a cluster, but has passed the gate.
	caller := CallerOf(ctx)
	role := max(caller.Role, RightFor(path).Role())
	switch {
	case !IsPublic(path) || role >= access.Deploy.Role():
		return answer
	case role < access.Edit.Role() || caller.gate == nil:
		return resource.Reduce(answer)
	}

	// Many answers have no VM, and so need no state.
	readState := sync.OnceValues(func() (*cluster.State, error) { return caller.gate.ReadGuards(ctx) })
	return resource.ReduceParts(answer, func(part proto.Message) bool { return isClosedToEditors(part, readState) })
}

// isClosedToEditors reports whether a part of an answer describes something that only admins may change.
func isClosedToEditors(part proto.Message, readState func() (*cluster.State, error)) bool {
	if owned, ok := part.(interface{ GetProject() string }); ok && owned.GetProject() != "" {
		return true
	}

	// The state no longer knows whose a deleted VM was.
	isClosedVM := func(find func(*cluster.State) *logv1.VM) bool {
		view, err := readState()
		if err != nil {
			return true
		}
		vm := find(view)
		return vm == nil || vm.Project != "" || access.IsGuarded(view, vm)
	}

	switch part := part.(type) {
	case *blixardv1.VM, *blixardv1.Snapshot:
		view, err := readState()
		return err != nil || access.IsShownGuarded(view, part)
	case *blixardv1.VMSpec:
		return vmspec.HasHostAccess(part)
	case *blixardv1.Volume:
		return part.Annotations[vmspec.BaselineAnnotation] != ""
	case *blixardv1.Pins, *blixardv1.Ingress, *blixardv1.DrainSystem:
		return true
	case *blixardv1.Event:
		return part.Vm != "" && isClosedVM(func(view *cluster.State) *logv1.VM { return view.VMByUID(part.VmUid) })
	case *blixardv1.Alert:
		kind, subject, _ := strings.Cut(part.Subject, "/")
		name, _ := bootspec.SplitName(subject)
		return kind == "domain" || (kind == "vm" && isClosedVM(func(view *cluster.State) *logv1.VM { return view.VM(name) }))
	}
	return false
}

// RequireWholeVM returns why the caller reads only the listed fields of a VM, or nil. It is for the answers and errors that
// Reduce can't attribute to their VM.
func RequireWholeVM(ctx context.Context, project string, isGuarded bool) error {
	switch {
	case project != "":
		return Require(ctx, access.Deploy)
	case isGuarded:
		return Require(ctx, access.ReachHost)
	}
	return Require(ctx, access.Edit)
}

// MaySelect reports whether the caller reads each label of a resource that a selector names. Otherwise a match would
// confirm the guess of a hidden value.
func (c Caller) MaySelect(item any, selector map[string]string) bool {
	if _, mayHaveProject := item.(interface{ GetProject() string }); !mayHaveProject || c.Role >= access.Deploy.Role() {
		return true
	}

	for key := range selector {
		if !resource.IsListedLabel(item, key) {
			return false
		}
	}
	return true
}
