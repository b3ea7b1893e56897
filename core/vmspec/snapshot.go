package vmspec

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// WhyNoSnapshot returns the feature of a spec that snapshots don't support, or "".
func WhyNoSnapshot(spec *blixardv1.VMSpec) string {
	switch {
	case NixBuilt(spec):
		return whyNoNixSnapshot(spec)
	case len(spec.AttachedShares()) > 0:
		return text.ShareSnapshots.With()
	}
	return ""
}

// SnapshotMiB returns the maximum size of a snapshot of a VM with spec, without its named volumes.
func SnapshotMiB(spec *blixardv1.VMSpec) uint64 {
	const state = 16 // MiB of device state
	size := spec.MemoryMiB() + state + bootspec.ScratchMiB(spec)
	for _, d := range OwnDisks(spec) {
		size += d.SizeMiB
	}
	return size
}

// FitsSnapshot reports whether a spec describes the same guest as the spec saved with a snapshot. The two may differ
// in their policies, their service and published ports, the sizes of their disks, their writable layers, and the kernel of containers.
func FitsSnapshot(spec, saved *blixardv1.VMSpec) bool {
	guest := func(s *blixardv1.VMSpec) *blixardv1.VMSpec {
		s = proto.CloneOf(s)
		copyPolicies(s, &blixardv1.VMSpec{})
		s.OnHostLoss = 0
		EditContainers(s, func(container bootspec.Container) {
			copyPolicies(container.Spec, &blixardv1.VMSpec{})
			container.Spec.Service = ""
			for _, d := range container.Spec.GetBoot().GetDisks() {
				d.SizeBytes = 0
			}
			if program := container.Spec.GetBoot().GetProgram(); program != nil {
				program.WritableLayer = 0
				program.KeptWritableLayers = nil
			}
		})
		return s
	}
	return SameGuest(guest(WithKernelOf(spec, saved.GetBoot())), guest(saved))
}

// SameEndpoints reports whether two specs have the same interfaces, domains and service. These belong together,
// because only replicas of one service may publish the same port.
func SameEndpoints(a, b *blixardv1.VMSpec) bool {
	return slices.EqualFunc(bootspec.Containers(a), bootspec.Containers(b), func(one, other bootspec.Container) bool {
		sameNames := one.Spec.Service == other.Spec.Service && slices.Equal(one.Spec.Domains, other.Spec.Domains)
		return sameNames && slices.EqualFunc(one.Spec.Interfaces, other.Spec.Interfaces, logv1.Equal)
	})
}

// copyPolicies copies the fields that tell the cluster how to treat a VM, and that its guest can't see. The callers
// handle on_host_loss, because it depends on the volumes.
func copyPolicies(to, from *blixardv1.VMSpec) {
	to.Backup = from.Backup
	to.BackupExclude = from.BackupExclude
	to.BackupSystem = from.BackupSystem
	to.Copies = from.Copies
	to.CpuShares = from.CpuShares
	to.DeleteAfterEnd = from.DeleteAfterEnd
	to.KernelVersion = from.KernelVersion
	to.Lease = from.Lease
	to.MaxRestarts = from.MaxRestarts
	to.OnLeaseEnd = from.OnLeaseEnd
	to.OnUpdate = from.OnUpdate
	to.OneOff = from.OneOff
	to.Prebuild = from.Prebuild
	to.Priority = from.Priority
	to.Require = from.Require
	to.RestartPolicy = from.RestartPolicy
	to.StartAfter = from.StartAfter
	to.StopGrace = from.StopGrace
	to.Template = from.Template
}

// copyAllPolicies is copyPolicies for a VM, and for each container that both specs have.
func copyAllPolicies(to, from *blixardv1.VMSpec) {
	copyPolicies(to, from)
	EditContainers(to, func(container bootspec.Container) {
		if other := ContainerSpec(from, container.Name); other != nil {
			copyPolicies(container.Spec, other)
		}
	})
}

// WithPoliciesAndSizes returns a copy of an earlier generation of a VM, with the policies and the disk sizes that the VM has now.
func WithPoliciesAndSizes(g *logv1.Generation, vm *logv1.VM) *logv1.Generation {
	g = proto.CloneOf(g)
	if g.WrittenSpec == nil {
		g.WrittenSpec = proto.CloneOf(g.Spec)
	}
	written := cmp.Or(vm.WrittenSpec, vm.Spec)

	copyAllPolicies(g.Spec, vm.Spec)
	copyAllPolicies(g.WrittenSpec, written)

	// A VM with a volume is never replaced.
	if !allowsReplace(written) || len(g.Spec.Volumes) == 0 {
		g.Spec.OnHostLoss = written.OnHostLoss
		g.WrittenSpec.OnHostLoss = written.OnHostLoss
	}

	for _, present := range vm.Spec.GetBoot().GetDisks() {
		earlier := findDisk(g.Spec.GetBoot(), present.Name)
		if earlier == nil || earlier.ReadOnly || present.ReadOnly || earlier.SizeBytes >= present.SizeBytes {
			continue
		}

		earlier.SizeBytes = present.SizeBytes
		if d := findDisk(g.WrittenSpec.GetBoot(), present.Name); d != nil {
			d.SizeBytes = present.SizeBytes
		}
		if image := g.WrittenSpec.GetImage(); image != nil && present.Name == bootspec.WritableLayerDisk {
			image.SizeBytes = present.SizeBytes
		}
	}
	return g
}

func allowsReplace(spec *blixardv1.VMSpec) bool {
	return spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
}

// AddedDisk returns the name of a writable disk that next has and old lacks, or "".
func AddedDisk(old, next *blixardv1.VMSpec) string {
	for _, d := range next.GetBoot().GetDisks() {
		if !d.ReadOnly && !hasWritableDisk(old.GetBoot(), d.Name) {
			return d.Name
		}
	}
	return ""
}
