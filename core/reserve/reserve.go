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

	"github.com/blixard/blixard/core/describe"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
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
	Remove(node, vm.Placement)
	vm.Deallocated = true
	Trim(vm)
	Add(node, vm.Placement)
}

// Trim reduces the placement of a deallocated VM to what it keeps. The layer of a container can't grow then, and its
// other disks are files that the host's VMs share. A nearly full host takes no VMs, whatever is reserved.
func Trim(vm *logv1.VM) {
	p, image := vm.Placement, vm.Spec.GetImage()
	if p.Vcpus, p.MemoryMib, p.Ports = 0, 0, nil; image.GetProgram() == nil {
		return
	}
	p.DiskMib = 0
	for _, d := range image.Disks {
		if d.Name != bootspec.LayerDisk && !slices.Contains(bootspec.SharedDisks(image), d) && vmspec.OwnMount(vm.Spec, d.Name) == nil {
			p.DiskMib += d.SizeMib
		}
	}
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

// Shortage returns why a host lacks the vCPUs, memory, disk space or ports for a need, or nil. The last clause
// names the VMs of placed that use most of the scarce resource.
func Shortage(h *schedule.Host, need schedule.Need, placed []*logv1.VM) (why []string) {
	var users []string
	var scarce schedule.Kind
	for _, o := range schedule.Obstacles(nil, h, need) {
		if o.Kind == schedule.Ports || o.Kind == schedule.CPU || o.Kind == schedule.Memory || o.Kind == schedule.Disk {
			why, scarce = append(why, o.Text()), o.Kind
		}
	}
	amount := func(vm *logv1.VM) uint64 {
		p := vm.Placement
		if p.GetNodeId() != h.ID {
			p = vm.Migration.GetOther()
		}
		return map[schedule.Kind]uint64{schedule.CPU: uint64(p.GetVcpus()), schedule.Memory: p.GetMemoryMib(), schedule.Disk: p.GetDiskMib()}[scarce]
	}
	clause := map[bool]*text.Template{true: text.UsesCPUs, false: text.UsesMiB}[scarce == schedule.CPU]
	slices.SortStableFunc(placed, func(a, b *logv1.VM) int { return cmp.Compare(amount(b), amount(a)) })
	for _, vm := range placed {
		if amount(vm) > 0 {
			users = append(users, clause.With(vm.Name, amount(vm)))
		}
	}
	if users != nil {
		why = append(why, text.UsedBy.With(describe.Names(users)))
	}
	return why
}
