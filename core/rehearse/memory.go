package rehearse

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// MemoryExcesses returns the VMs that stay above their reservations, and would share a host that gets VMs of the lost
// ones. Such a host may run short. The result is sorted by name.
func (l *Loss) MemoryExcesses() (list []*blixardv1.MemoryExcess) {
	add := func(vm *logv1.VM) bool {
		if excess := vmspec.MemoryExcess(vm); excess != nil {
			list = append(list, excess)
		}
		return true
	}

	isVisited := map[string]bool{}
	for _, vm := range l.VMs {
		if vm.To == "" {
			continue
		}
		add(l.before.VM(vm.Name))
		if !isVisited[vm.To] {
			isVisited[vm.To] = true
			l.before.Placed(l.before.NodeByName(vm.To).GetId(), add)
		}
	}

	// A VM that moves live is on two hosts.
	slices.SortFunc(list, func(a, b *blixardv1.MemoryExcess) int { return cmp.Compare(a.Vm, b.Vm) })
	return slices.CompactFunc(list, func(a, b *blixardv1.MemoryExcess) bool { return a.Vm == b.Vm })
}
