// Package reserve computes what VMs and volumes reserve on their hosts, and keeps each host's sum.
//
// A VM reserves vCPUs, memory and ports while one of its instances may run:
//
//	allocated ──► stopped or finished ──► its host confirms the order to stop ──► deallocated
//	    ▲                                                                              │
//	    └───────────────── the servers admit the next start ◄──────────────────────────┘
//
// A deallocated VM keeps its host, disks, devices and addresses. Other VMs may use its volumes, but
// can't delete or move them.
package reserve

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Add adds a placement to the sums of a host.
func Add(node *logv1.Node, p *logv1.Placement) {
	AddDisk(node, int64(p.DiskMib))
	a := node.Host.Allocated
	a.Vcpus, a.MemoryMib, node.Host.Instances = a.Vcpus+p.Vcpus, a.MemoryMib+p.MemoryMib, node.Host.Instances+1
}

// Remove subtracts a placement from the sums of a host.
func Remove(node *logv1.Node, p *logv1.Placement) {
	AddDisk(node, -int64(p.DiskMib))
	a := node.Host.Allocated
	a.Vcpus, a.MemoryMib, node.Host.Instances = a.Vcpus-p.Vcpus, a.MemoryMib-p.MemoryMib, node.Host.Instances-1
}

// AddDisk adds mib, which may be negative, to the reserved disk space of a host.
func AddDisk(node *logv1.Node, mib int64) {
	if node.Host.Allocated == nil {
		node.Host.Allocated = &logv1.Resources{}
	}
	node.Host.Allocated.DiskMib += uint64(mib)
}

// Deallocate releases the vCPUs, memory and ports of a VM that is placed on node. No instance of it may be able to run.
func Deallocate(vm *logv1.VM, node *logv1.Node) {
	p := vm.Placement
	Remove(node, p)
	vm.Deallocated, p.Vcpus, p.MemoryMib, p.Ports = true, 0, 0, nil
	Add(node, p)
}

// VolumeMiB returns the space that a volume reserves on each of its hosts. A nil volume reserves nothing.
func VolumeMiB(v *logv1.ClusterVolume) uint64 { return CopyMiB(v, v.GetSpec().GetSizeMib()) }

// CopyMiB returns the space that a file of a volume reserves, if the file has the given size.
func CopyMiB(v *logv1.ClusterVolume, sizeMiB uint64) uint64 {
	return SparseMiB(sizeMiB, v.GetOvercommitMilli())
}

// SparseMiB returns a size divided by an overcommit in thousandths, rounded up. An overcommit below 1 counts as 1.
func SparseMiB(sizeMiB uint64, overcommitMilli uint32) uint64 {
	factor := uint64(max(overcommitMilli, 1000))
	return (sizeMiB*1000 + factor - 1) / factor
}

// Blocks reports whether the VM other keeps vm from having a volume that other holds. A volume has one writer or several
// readers among the VMs that are not deallocated. A volume in a live migration would leave a deallocated VM behind.
func Blocks(other, vm *logv1.VM, bothRead, isMigrating bool) bool {
	return other.Uid != vm.Uid && !bothRead && !other.Deallocated && (!vm.Deallocated || isMigrating)
}

// Shortage returns why a host lacks the vCPUs, memory or ports for a need, or nil. users has a clause for each
// VM of placed that uses the scarce resource, the largest first.
func Shortage(h *schedule.Host, need schedule.Need, placed []*logv1.VM) (why, users []string) {
	var scarce schedule.Kind
	for _, o := range schedule.Obstacles(nil, h, need) {
		if o.Kind == schedule.Ports || o.Kind == schedule.CPU || o.Kind == schedule.Memory {
			why, scarce = append(why, o.Text()), o.Kind
		}
	}
	amount := func(vm *logv1.VM) uint64 {
		p := vm.Placement
		if p.GetNodeId() != h.ID {
			p = vm.Migration.GetOther()
		}
		return map[schedule.Kind]uint64{schedule.CPU: uint64(p.GetVcpus()), schedule.Memory: p.GetMemoryMib()}[scarce]
	}
	clause := map[schedule.Kind]*text.Template{schedule.CPU: text.UsesCPUs, schedule.Memory: text.UsesMemory}[scarce]
	slices.SortStableFunc(placed, func(a, b *logv1.VM) int { return cmp.Compare(amount(b), amount(a)) })
	for _, vm := range placed {
		if amount(vm) > 0 {
			users = append(users, clause.With(vm.Name, amount(vm)))
		}
	}
	return why, users
}
