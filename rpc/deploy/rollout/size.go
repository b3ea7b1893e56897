package rollout

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A container without limits may use its whole machine, and costs only what it uses. So the VM of a compose service
// is large, and reserves little. A host that can't overcommit would reserve all of that, and be full after a few
// services. In a cluster with such a host, services therefore have the size of any other VM.

// MemoryRange is the reservation and the limit of a service that sets neither. The zero value selects the default.
type MemoryRange struct{ ReservationBytes, LimitBytes uint64 }

// defaultMemory reserves 256 MiB on the host, with the guest's kernel.
var defaultMemory = MemoryRange{ReservationBytes: 128 * blixardv1.MiB, LimitBytes: 2048 * blixardv1.MiB}

// defaultVCPUs is for a service without a limit, unless a host has fewer CPUs.
const defaultVCPUs = 4

// Growth has what a compose file says about the size of a service, besides its spec.
type Growth struct {
	// Without a limit, the spec has only the size that its reservation requires.
	HasMemoryLimit, HasCPULimit bool
	DefaultMemory               MemoryRange
}

// size has the fields of a spec that setSize chooses.
type size struct {
	memory               MemoryRange
	vcpus, reservedVCPUs uint32
}

func sizeOf(spec *blixardv1.VMSpec) size {
	return size{
		memory:        MemoryRange{ReservationBytes: spec.GetMemoryReservationBytes(), LimitBytes: spec.GetMemoryBytes()},
		vcpus:         spec.GetVcpus(),
		reservedVCPUs: spec.GetVcpuReservation(),
	}
}

// setSize gives a compose service the limits and the reservations that its file omits.
func (p *Plan) setSize(c *Change) {
	growth := c.group.Growth
	if growth == nil {
		return
	}

	hosts := filter(p.cluster.Nodes, func(n *blixardv1.Node) bool { return n.Status.GetCapacity() != nil })
	plainHosts := reject(hosts, overcommits)
	chosen := cmp.Or(p.Options.DefaultMemory, growth.DefaultMemory)
	service := cmp.Or(p.group(c.group.Name), c.group) // the group of a one-off command has no VMs
	grown := c.grownSize(service, cmp.Or(chosen, defaultMemory), hosts)

	// A plain host that joins must not shrink a service, so each size that one of its VMs has got stays.
	mayGrow := len(plainHosts) == 0 || chosen != MemoryRange{}
	isMixed := len(plainHosts) < len(hosts)
	hadMemory := service.has(func(o *Change) bool { return bootspec.GrowthMiB(o.Before.GetSpec()) > 0 })
	if mayGrow || (isMixed && hadMemory) {
		c.Spec.MemoryBytes = grown.memory.LimitBytes
		c.Spec.MemoryReservationBytes = grown.memory.ReservationBytes
	}
	if mayGrow || (isMixed && service.has((*Change).hadSpareVCPUs)) {
		c.Spec.Vcpus = grown.vcpus
		c.Spec.VcpuReservation = grown.reservedVCPUs
	}

	isNewSize := c.Creates() || sizeOf(c.Spec) != sizeOf(c.Before.GetSpec())
	if isNewSize && len(plainHosts) > 0 {
		p.noteFullReservation(c.Spec, plainHosts[0])
	}
}

// hadSpareVCPUs reports whether an existing VM has more vCPUs than it reserves.
func (c *Change) hadSpareVCPUs() bool {
	old := c.Before.GetSpec()
	return bootspec.ReservedVCPUs(old) < old.GetVcpus()
}

// withoutDefaultSize clears the limits of a containerPart that are not from the file. They can change with the hosts,
// which must not cost a service its writable layer.
func (c *Change) withoutDefaultSize(part *blixardv1.VMSpec) *blixardv1.VMSpec {
	growth := c.group.Growth
	if growth != nil && !growth.HasMemoryLimit {
		part.MemoryBytes = 0
	}
	if growth != nil && !growth.HasCPULimit {
		part.Vcpus = 0
	}
	return part
}

func overcommits(host *blixardv1.Node) bool {
	return slices.Contains(host.Status.CgroupControllers, bootspec.MemoryController)
}

// grownSize returns the size of a compose service on hosts that overcommit.
func (c *Change) grownSize(service *Group, memory MemoryRange, hosts []*blixardv1.Node) size {
	grown := sizeOf(c.Spec)
	if !c.group.Growth.HasMemoryLimit {
		grown.memory.LimitBytes = max(memory.LimitBytes, 2*grown.memory.ReservationBytes)
	}
	if grown.memory.ReservationBytes == 0 {
		grown.memory.ReservationBytes = min(memory.ReservationBytes, grown.memory.LimitBytes)
	}
	if c.group.Growth.HasCPULimit {
		return grown
	}

	vcpus := uint32(defaultVCPUs)
	for _, host := range hosts {
		vcpus = min(vcpus, host.Status.Capacity.Vcpus)
	}
	if earlier := find(service.VMs, (*Change).hadSpareVCPUs); earlier != nil { // the hosts of an earlier deploy have decided
		vcpus = min(earlier.Before.Spec.Vcpus, defaultVCPUs)
	}
	grown.reservedVCPUs = max(grown.reservedVCPUs, 1)
	grown.vcpus = max(vcpus, grown.reservedVCPUs)
	return grown
}

// noteFullReservation explains what a host that can't overcommit means for a service.
func (p *Plan) noteFullReservation(spec *blixardv1.VMSpec, host *blixardv1.Node) {
	const cause = "because it may have to run on %s, where Blixard can't use the cgroup memory controller to share unused memory."
	switch {
	case spec.MemoryBytes == 0:
		addOnce(&p.Notes, "Each service without a mem_limit gets a fixed 512 MiB, "+cause, host.Name)
	case bootspec.GrowthMiB(spec) > 0:
		addOnce(&p.Notes, "Each service reserves its whole memory limit, "+cause, host.Name)
	}
}

// noteMemoryExcesses names the VMs that stay above their reservations, unless the deploy deletes them or reserves more.
func (p *Plan) noteMemoryExcesses() {
	for _, c := range p.Changes() {
		if excess := c.Before.GetStatus().GetMemoryExcess(); excess != nil && !c.Deletes() && !c.reservesMore() {
			p.Notes = append(p.Notes, vmspec.DescribeExcess(excess))
		}
	}
}

// reservesMore reports whether the deploy raises the memory reservation of a VM, or that of one of its containers.
func (c *Change) reservesMore() bool {
	isRaised := c.Spec.GetMemoryReservationBytes() > c.Before.GetSpec().GetMemoryReservationBytes()
	return isRaised || slices.ContainsFunc(c.Containers(), (*Change).reservesMore)
}
