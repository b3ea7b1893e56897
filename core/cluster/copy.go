package cluster

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Stored records are immutable. To change one, copy it, modify the copy, and store that with
// putRecord. A function that modifies a VM, node or volume must be given such a copy.
//
// copyVM and copyNode are shallow, because nearly every entry calls them. A copy shares
// the spec, pins, status, migration, facts, drain and tags with the original: replace those as a
// whole, or use clone. These parts may be modified in place:
//   - the message itself, and the lists of a VM or host
//   - the placement and runner of a VM
//   - the state and allocated resources of a host

func copyVM(vm *logv1.VM) *logv1.VM {
	c := logv1.Shallow(vm)
	c.Runner = clone(vm.Runner)
	c.Placement = logv1.Shallow(vm.Placement)
	return c
}

func copyNode(n *logv1.Node) *logv1.Node {
	c := logv1.Shallow(n)
	c.Host = logv1.Shallow(n.Host)
	if c.Host != nil {
		c.Host.Allocated = clone(c.Host.Allocated)
	}
	return c
}

// clone returns a deep copy of m.
func clone[M logv1.Value[M]](m M) M { return logv1.Clone(m) }
