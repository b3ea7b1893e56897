package cluster

import (
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Stored records are immutable. To change one, copy it, modify the copy, and store that with
// putRecord. A function that modifies a VM, node or volume must be given such a copy.
//
// copyVM and copyNode are shallow, because nearly every entry calls them. A copy shares
// the spec, pins, runner, status, migration, facts, drain and tags with the original: replace those as a
// whole, or use clone. These parts may be modified in place:
//   - the message itself, and the lists of a VM or host
//   - the placement of a VM
//   - the state and allocated resources of a host

func copyVM(vm *logv1.VM) *logv1.VM {
	copied := logv1.Shallow(vm)
	copied.Placement = logv1.Shallow(vm.Placement)
	return copied
}

func copyNode(n *logv1.Node) *logv1.Node {
	copied := logv1.Shallow(n)
	copied.Host = logv1.Shallow(n.Host)
	if copied.Host != nil {
		copied.Host.Allocated = clone(copied.Host.Allocated)
	}
	return copied
}

// clone returns a deep copy of m.
func clone[M proto.Message](m M) M { return proto.CloneOf(m) }
