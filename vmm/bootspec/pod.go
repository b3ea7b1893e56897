package bootspec

import (
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A VM consists of containers. Each has its own interfaces, secrets, health check and service. A pod lists
// its containers, and any other VM counts as one unnamed container. Each is described by the spec that it would have as a
// VM, so that one rule serves both.

// Container is a container of a pod, or a whole VM that is not a pod.
type Container struct {
	// Name is empty, and PodEntry is nil, for a whole VM.
	Name     string
	PodEntry *blixardv1.Container
	// Spec shares its messages with the spec of the VM.
	Spec *blixardv1.VMSpec
	// The positions at which the container's entries begin in NetworkInterfaces and Secrets of the VM's effective spec.
	FirstInterface, FirstSecret int
}

// Containers returns the containers of a VM in the order of its spec, which may be a written or an effective one.
func Containers(spec *blixardv1.VMSpec) []Container {
	if !IsPod(spec) {
		return []Container{{Spec: spec}}
	}

	var containers []Container
	var interfaces, secrets int
	for _, entry := range PodContainers(spec) {
		containers = append(containers, Container{
			Name:           entry.GetName(),
			PodEntry:       entry,
			Spec:           SpecOf(spec, entry),
			FirstInterface: interfaces,
			FirstSecret:    secrets,
		})
		interfaces += len(entry.GetInterfaces())
		secrets += len(entry.GetSecrets())
	}
	return containers
}

// FindContainer returns the container with a name, and reports whether the VM has it.
func FindContainer(spec *blixardv1.VMSpec, name string) (Container, bool) {
	for _, container := range Containers(spec) {
		if container.Name == name {
			return container, true
		}
	}
	return Container{}, false
}

// OwnerOfInterface returns the container that has the n-th interface of an effective spec, and the position among its own.
func OwnerOfInterface(spec *blixardv1.VMSpec, n int) (name string, position int) {
	for _, container := range PodContainers(spec) {
		if n < len(container.GetInterfaces()) {
			return container.Name, n
		}
		n -= len(container.GetInterfaces())
	}
	return "", n
}

// PodContainers returns the containers of a pod's written or effective spec, or nil for another VM.
func PodContainers(spec *blixardv1.VMSpec) []*blixardv1.Container {
	if pod := spec.GetPod(); pod != nil {
		return pod.Containers
	}
	return spec.GetBoot().GetContainers()
}

// IsPod reports whether a written or effective spec has named containers.
func IsPod(spec *blixardv1.VMSpec) bool { return len(PodContainers(spec)) > 0 }

// HasPrograms reports whether Blixard's agent is the guest's init, and runs one or several containers.
func HasPrograms(boot *blixardv1.BootImage) bool {
	return boot.GetProgram() != nil || len(boot.GetContainers()) > 0
}

// JoinName returns the name by which requests refer to a container: VM/CONTAINER, or only VM.
func JoinName(vm, container string) string {
	if container == "" {
		return vm
	}
	return vm + "/" + container
}

// SplitName is the inverse of JoinName.
func SplitName(name string) (vm, container string) {
	vm, container, _ = strings.Cut(name, "/")
	return vm, container
}

// IsContainerName reports whether a name has the form VM/CONTAINER.
func IsContainerName(name string) bool { return strings.Contains(name, "/") }

// SpecOf returns the spec that a container would have as a VM. The fields that a container lacks are those of the
// pod, and so is start_after.
func SpecOf(pod *blixardv1.VMSpec, container *blixardv1.Container) *blixardv1.VMSpec {
	spec := logv1.Shallow(pod)
	spec.Vcpus = container.GetVcpus()
	spec.MemoryBytes = container.GetMemoryBytes()
	spec.MemoryReservationBytes = container.GetMemoryReservationBytes()
	spec.VcpuReservation = container.GetVcpuReservation()
	spec.CpuShares = container.GetCpuShares()
	spec.Interfaces = container.GetInterfaces()
	spec.Volumes = container.GetVolumes()
	spec.Shares = container.GetShares()
	spec.Secrets = container.GetSecrets()
	spec.RestartPolicy = container.GetRestartPolicy()
	spec.MaxRestarts = container.GetMaxRestarts()
	spec.StopGrace = container.GetStopGrace()
	spec.Health = container.GetHealth()
	spec.Service = container.GetService()
	spec.Domains = container.GetDomains()

	if container.GetProgram() == nil {
		spec.Source = &blixardv1.VMSpec_Image{Image: container.GetImage()}
		return spec
	}

	boot := &blixardv1.BootImage{
		Kernel:  pod.GetBoot().GetKernel(),
		Initrd:  pod.GetBoot().GetInitrd(),
		Program: container.GetProgram(),
		Disks:   slices.Clone(container.Disks),
	}
	for _, disk := range pod.GetBoot().GetDisks() {
		if ServesAllContainers(disk) {
			boot.Disks = append(boot.Disks, disk)
		}
	}
	spec.Source = &blixardv1.VMSpec_Boot{Boot: boot}
	return spec
}

// WithSpec is the inverse of SpecOf. It returns a copy of a container with the fields of a spec.
func WithSpec(container *blixardv1.Container, spec *blixardv1.VMSpec) *blixardv1.Container {
	next := logv1.Shallow(container)
	next.Vcpus = spec.Vcpus
	next.MemoryBytes = spec.MemoryBytes
	next.MemoryReservationBytes = spec.MemoryReservationBytes
	next.VcpuReservation = spec.VcpuReservation
	next.CpuShares = spec.CpuShares
	next.Interfaces = spec.Interfaces
	next.Volumes = spec.Volumes
	next.Shares = spec.Shares
	next.Secrets = spec.Secrets
	next.RestartPolicy = spec.RestartPolicy
	next.MaxRestarts = spec.MaxRestarts
	next.StopGrace = spec.StopGrace
	next.Health = spec.Health
	next.Service = spec.Service
	next.Domains = spec.Domains

	next.Disks = slices.DeleteFunc(slices.Clone(spec.GetBoot().GetDisks()), ServesAllContainers)
	if program := spec.GetBoot().GetProgram(); program != nil {
		next.Source = &blixardv1.Container_Program{Program: program}
	} else {
		next.Source = &blixardv1.Container_Image{Image: spec.GetImage()}
	}
	return next
}

// ServesAllContainers reports whether a pod has a disk once, and not for each container.
func ServesAllContainers(disk *blixardv1.Disk) bool {
	return disk.GetName() == WritableLayerDisk || disk.GetName() == ModulesDisk
}

// rootPrefix begins the names of a pod's disks with container images.
const rootPrefix = RootDisk + "-"

// DiskName returns the name that the VM has for the container's disk root or files-N. In a pod, the name follows from
// the content, so containers with the same image share a device.
func (m Container) DiskName(disk *blixardv1.Disk) string {
	if m.PodEntry == nil {
		return disk.GetName()
	}

	const digits = 14 // a name has at most 20 characters
	digest := disk.GetSource().GetDigest()
	digest = digest[:min(digits, len(digest))]
	if disk.GetName() == RootDisk {
		return rootPrefix + digest
	}
	return filesPrefix + digest
}
