package cluster

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// An operator turns a host off when its drain is done. Suppose that n2 is the standby of web, and that n3 is still copying
// the system then. Only web's own host has it, so web would not survive that host. If web has just left n2, it may not
// even start. So a drain also waits until the next keepers have the systems of its host.

// HandOver is a host that has yet to copy a system of a VM from a drained one.
type HandOver struct {
	VM, Target string
	// Error is set if the target keeps failing. A drain does not wait for that target.
	Error string
}

// HandOvers returns the hand-overs of a drained node. A node that does not respond has none.
func (s *State) HandOvers(node *logv1.Node) (list []HandOver) {
	if !isSource(node) {
		return nil
	}

	isListed := map[HandOver]bool{}
	for _, root := range s.rootsOf(node.Id) {
		path := root.StorePath
		if !root.Held || s.hasEnoughStayingHolders(path) {
			continue
		}

		for _, vm := range s.vmsThatName(path) {
			// The leader may not have stored the newest choice of standbys yet.
			for _, id := range append(s.standbysFor(vm), vm.Placement.GetNodeId()) {
				target := s.Node(id)
				if !isSource(target) || target.Drain != nil || s.Holds(id, path) {
					continue
				}

				handOver := HandOver{VM: vm.Name, Target: target.Name, Error: s.Root(id, path).GetError()}
				if !isListed[handOver] {
					isListed[handOver] = true
					list = append(list, handOver)
				}
			}
		}
	}
	return list
}

func (s *State) hasHandOverUnderWay(node *logv1.Node) bool {
	return slices.ContainsFunc(s.HandOvers(node), func(handOver HandOver) bool { return handOver.Error == "" })
}

// hasEnoughStayingHolders reports whether a path would survive the loss of a host, once the drained ones are off.
func (s *State) hasEnoughStayingHolders(path string) bool {
	count := 0
	for id := range s.respondingHolders(path) {
		if s.Node(id).Drain == nil {
			count++
		}
		if count == enoughHolders {
			return true
		}
	}
	return false
}

// vmsThatName returns the VMs that need a path for their spec, their history or their snapshots, and are not being deleted.
func (s *State) vmsThatName(path string) (vms []*logv1.VM) {
	for key := range valuesBelow(&s.idx.NamedPaths, pathKey(path)) {
		var vm *logv1.VM
		switch namer := getRecord[proto.Message](s, key).(type) {
		case *logv1.VM:
			vm = namer
		case *logv1.History:
			vm = s.VM(namer.Vm)
		case *logv1.VMSnapshot:
			vm = s.VMByUID(namer.VmUid)
		}

		if vmspec.NixBuilt(vm.GetSpec()) && !vm.Deleting {
			vms = append(vms, vm)
		}
	}
	return vms
}
