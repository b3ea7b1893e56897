package record

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file computes what VMs and volumes reserve on their hosts, and keeps each host's sum.
//
// A VM reserves vCPUs, memory and ports while one of its instances may run:
//
//	allocated ──► stopped or finished ──► its host confirms the stop request ───► deallocated
//	    ▲                                                                              │
//	    └───────────────── the servers admit the next start ◄──────────────────────────┘
//
// A deallocated VM keeps its host, disks, devices and addresses. Other VMs may use its volumes, but
// can't delete or move them.

// ResourcesOf returns what a placement, which may be nil, reserves.
func ResourcesOf(p *logv1.Placement) schedule.Resources {
	return schedule.Resources{
		MilliCPU:  uint64(p.GetVcpus()) * 1000,
		MemoryMiB: p.GetMemoryMib(),
		GrowthMiB: p.GetGrowthMib(),
		DiskMiB:   p.GetDiskMib(),
	}
}

// SetResources is the inverse of ResourcesOf.
func SetResources(p *logv1.Placement, r schedule.Resources) {
	p.Vcpus = uint32(r.MilliCPU / 1000)
	p.MemoryMib = r.MemoryMiB
	p.GrowthMib = r.GrowthMiB
	p.DiskMib = r.DiskMiB
}

// ReservedMemoryMiB returns the memory that a host keeps for all its VMs.
func ReservedMemoryMiB(host *logv1.HostState) uint64 {
	allocated := host.GetAllocated()
	if bootspec.Overcommits(host.GetFacts()) {
		return allocated.GetMemoryMib()
	}
	return allocated.GetMemoryMib() + allocated.GetGrowthMib()
}

// Reserve adds a placement to the sums of a host.
func Reserve(node *logv1.Node, p *logv1.Placement) {
	ReserveDisk(node, int64(p.DiskMib))
	a := node.Host.Allocated
	a.Vcpus += p.Vcpus
	a.MemoryMib += p.MemoryMib
	a.GrowthMib += p.GrowthMib
	node.Host.Instances++
}

// Release subtracts a placement from the sums of a host.
func Release(node *logv1.Node, p *logv1.Placement) {
	ReserveDisk(node, -int64(p.DiskMib))
	a := node.Host.Allocated
	a.Vcpus -= p.Vcpus
	a.MemoryMib -= p.MemoryMib
	a.GrowthMib -= p.GrowthMib
	node.Host.Instances--
}

// ReserveDisk adds mib, which may be negative, to the reserved disk space of a host.
func ReserveDisk(node *logv1.Node, mib int64) {
	if node.Host.Allocated == nil {
		node.Host.Allocated = &logv1.Resources{}
	}
	node.Host.Allocated.DiskMib += uint64(mib)
}

// Deallocate releases the vCPUs, memory and ports of a VM that is placed on node. No instance of it may be able to run.
func Deallocate(vm *logv1.VM, node *logv1.Node) {
	Release(node, vm.Placement)
	vm.Deallocated = true
	TrimReservation(vm)
	Reserve(node, vm.Placement)
}

// TrimReservation reduces the placement of a deallocated VM to what it keeps.
func TrimReservation(vm *logv1.VM) {
	p := vm.Placement
	p.Vcpus = 0
	p.MemoryMib = 0
	p.GrowthMib = 0
	p.DiskMib = KeptDiskMiB(vm.Spec, p.DiskMib)
	p.Ports = nil
}

// KeptDiskMiB returns how much of the mib that a placement reserves stays reserved for a deallocated VM. The
// host's containers share their images. A nearly full host takes no VMs, whatever is reserved.
func KeptDiskMiB(spec *blixardv1.VMSpec, mib uint64) (kept uint64) {
	image := spec.GetBoot()
	if !bootspec.HasPrograms(image) {
		return mib
	}

	for _, disk := range image.Disks {
		if disk.ReadOnly && !slices.Contains(bootspec.SharedDisks(image), disk) {
			kept += disk.SizeMiB()
		}
	}
	return kept
}

// VolumeMiB returns the space that a volume reserves on each of its hosts. A nil volume reserves nothing, and
// neither does an idle writable layer with one copy, because it can't grow.
func VolumeMiB(v *logv1.ClusterVolume) uint64 {
	if v.GetIdle() && v.Replication == nil {
		return 0
	}
	return FullMiB(v)
}

// FullMiB returns the space that a volume reserves unless it is idle.
func FullMiB(v *logv1.ClusterVolume) uint64 { return CopyMiB(v, v.GetSpec().GetSizeMib()) }

// CopyMiB returns the space that a file of a volume reserves, if the file has the given size.
func CopyMiB(v *logv1.ClusterVolume, sizeMiB uint64) uint64 {
	return SparseMiB(sizeMiB, v.GetOvercommitMilli())
}

// SparseMiB returns a size divided by an overcommit in thousandths, rounded up. An overcommit below 1 counts as 1.
func SparseMiB(sizeMiB uint64, overcommitMilli uint32) uint64 {
	factor := uint64(max(overcommitMilli, 1000))
	return (sizeMiB*1000 + factor - 1) / factor
}

// BlocksVolume reports whether the VM other keeps vm from having a volume that other holds. A volume has one writer or several
// readers among the VMs that are not deallocated. A volume that moves with other would leave any further VM behind.
func BlocksVolume(other, vm *logv1.VM, bothRead, isMigrating bool) bool {
	if other.Uid == vm.Uid {
		return false
	}
	if other.Restore != nil { // a snapshot is about to replace the volume
		return true
	}

	mayBothRun := !other.Deallocated && !vm.Deallocated
	return isMigrating || (mayBothRun && !bothRead)
}

// Shortage returns why a host lacks the vCPUs, memory, disk space or ports for a need, or nil. placed has the VMs of the host.
func Shortage(h *schedule.Host, need schedule.Requirements, placed []*logv1.VM, volume func(string) *logv1.ClusterVolume) (why []string) {
	for _, o := range schedule.Obstacles(nil, h, need) {
		if o.Kind == schedule.Ports || isCountable(o) {
			why = append(why, o.Text())
		}
	}
	if users := LargestUsers(h, need, placed, volume); users != "" {
		why = append(why, users)
	}
	return why
}

func isCountable(o schedule.Obstacle) bool {
	return o.Kind == schedule.CPU || o.Kind == schedule.Memory || o.Kind == schedule.Disk
}

// LargestUsers returns a clause with the VMs of placed that use most of the first resource that a host lacks for a need, or "".
// volume returns the record with a name. LargestUsers may reorder placed.
func LargestUsers(h *schedule.Host, need schedule.Requirements, placed []*logv1.VM, volume func(string) *logv1.ClusterVolume) string {
	obstacles := schedule.Obstacles(nil, h, need)
	i := slices.IndexFunc(obstacles, isCountable)
	if i < 0 {
		return ""
	}

	scarce := obstacles[i].Kind
	clause := text.UsesMiB
	if scarce == schedule.CPU {
		clause = text.UsesCPUs
	}

	amount := func(vm *logv1.VM) uint64 {
		placement := PlacementOn(vm, h.ID)
		switch scarce {
		case schedule.CPU:
			return uint64(placement.GetVcpus())
		case schedule.Memory:
			return h.MemoryOf(ResourcesOf(placement))
		}
		return placement.GetDiskMib() + ownDisksMiB(vm, volume)
	}
	slices.SortStableFunc(placed, func(a, b *logv1.VM) int { return cmp.Compare(amount(b), amount(a)) })

	var users []string
	for _, vm := range placed {
		if amount(vm) > 0 {
			users = append(users, clause.With(vm.Name, amount(vm)))
		}
	}
	if users == nil {
		return ""
	}
	return text.UsedBy.With(DescribeNames(users))
}

// ownDisksMiB returns the space that a VM's own disks reserve. They are volumes, so its placement does not include them.
func ownDisksMiB(vm *logv1.VM, volume func(string) *logv1.ClusterVolume) (mib uint64) {
	for _, hold := range vm.Volumes {
		if hold.OwnDisk != "" {
			mib += VolumeMiB(volume(hold.Volume))
		}
	}
	return mib
}
