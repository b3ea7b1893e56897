package vmspec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Each container of a pod is resolved as the VM that it would be alone. The VM then gets the devices of all of them, so
// that placement, copies, moves and backups see an ordinary VM.
//
//	pod.containers ──► Resolve ──► boot.containers ──► gatherDevices ──► disks, volumes, shares, interfaces, secrets

// NamesImages reports whether a spec has container images by their names, which Resolve replaces.
func NamesImages(spec *blixardv1.VMSpec) bool { return spec.GetImage() != nil || spec.GetPod() != nil }

// Resolver returns the result of WithImage for one container. It must not change the container's spec.
type Resolver func(bootspec.Container) (*blixardv1.VMSpec, *logv1.Error)

// Resolve returns the effective form, still without defaults, of a spec that names images. The spec is not changed.
func Resolve(spec *blixardv1.VMSpec, resolve Resolver) (*blixardv1.VMSpec, *logv1.Error) {
	if spec.GetPod() == nil {
		return resolve(bootspec.Container{Spec: spec})
	}
	ordered, err := inDependencyOrder(spec)
	if err != nil {
		return nil, err
	}

	boot := &blixardv1.BootImage{}
	resolved := map[string]*blixardv1.Container{}
	for _, written := range ordered {
		container, alone, err := resolveContainer(spec, written, resolved, resolve)
		if err != nil {
			err.Field = ContainerField(spec, written.Name, err.Field)
			return nil, err
		}
		resolved[written.Name] = container
		addCommonFiles(boot, alone)
	}

	hasNamedVolume := false
	for _, written := range spec.GetPod().Containers {
		boot.Containers = append(boot.Containers, resolved[written.Name])
		hasNamedVolume = hasNamedVolume || len(written.Volumes) > 0
	}

	pod := logv1.Shallow(spec)
	pod.Source = &blixardv1.VMSpec_Boot{Boot: boot}
	pod.StopGrace = cmp.Or(pod.StopGrace, blixardv1.Milliseconds(podStopGraceMs(ordered)))
	sizePod(pod)
	gatherDevices(pod)

	// As in AddImageMount, the volumes of an image override this policy. With others, the spec is invalid.
	if allowsReplace(pod) && len(pod.Volumes) > 0 && !hasNamedVolume {
		pod.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	return pod, nil
}

// resolveContainer returns the effective form of a container, and what it would boot alone. resolved has the containers
// that it depends on.
func resolveContainer(
	pod *blixardv1.VMSpec, written *blixardv1.Container, resolved map[string]*blixardv1.Container, resolve Resolver,
) (*blixardv1.Container, *blixardv1.BootImage, *logv1.Error) {
	if written.GetImage() == nil || len(written.Disks) > 0 {
		return nil, nil, text.Invalid("spec.image", text.ContainerSource)
	}

	container := proto.CloneOf(written)
	if err := inheritMounts(container, resolved); err != nil {
		return nil, nil, err
	}
	if len(container.Interfaces) == 0 && container.NetworkOf == "" {
		container.Interfaces = []*blixardv1.Interface{{}}
	}

	// A container that joins another one gets the namespace which that one has joined.
	container.NetworkOf = cmp.Or(resolved[container.NetworkOf].GetNetworkOf(), container.NetworkOf)
	container.PidOf = cmp.Or(resolved[container.PidOf].GetPidOf(), container.PidOf)
	container.IpcOf = cmp.Or(resolved[container.IpcOf].GetIpcOf(), container.IpcOf)

	// The guest does not see these, so their change must not restart the pod.
	container.Labels = nil
	container.Annotations = nil

	alone, err := resolve(bootspec.Container{Name: container.Name, PodEntry: container, Spec: bootspec.SpecOf(pod, container)})
	if err != nil {
		return nil, nil, err
	}
	container = proto.CloneOf(bootspec.WithSpec(container, alone))
	container.MemoryBytes = written.MemoryBytes // without the memory for a kernel of its own
	container.MemoryReservationBytes = written.MemoryReservationBytes
	return container, alone.GetBoot(), nil
}

// addCommonFiles gives a pod the kernel of a container, and a disk that is large enough for its writable layer.
func addCommonFiles(pod, alone *blixardv1.BootImage) {
	pod.Kernel = alone.Kernel
	pod.Initrd = alone.Initrd
	for _, disk := range alone.Disks {
		if !bootspec.ServesAllContainers(disk) {
			continue
		}
		if present := findDisk(pod, disk.Name); present != nil {
			present.SizeBytes = max(present.SizeBytes, disk.SizeBytes)
		} else {
			pod.Disks = append(pod.Disks, disk)
		}
	}
}

// KeepLayerSize gives the next spec of a pod at least the writable layers' disk of the old one. A disk never shrinks,
// and that must not prevent the removal of the container with the largest layer.
func KeepLayerSize(next, old *blixardv1.VMSpec) {
	if bootspec.IsPod(next) {
		disk := findDisk(next.GetBoot(), bootspec.WritableLayerDisk)
		disk.SizeBytes = max(disk.SizeBytes, findDisk(old.GetBoot(), disk.Name).GetSizeBytes())
	}
}

// podStopGraceMs returns the time in which containers stop, each before those that it depends on. They must be in
// the order of inDependencyOrder.
func podStopGraceMs(ordered []*blixardv1.Container) uint32 {
	const unmountMs = 10_000

	chainMs := map[string]int64{}
	var longestMs int64
	for _, container := range ordered {
		var laterMs int64
		for _, needed := range relationsOf(container) {
			laterMs = max(laterMs, chainMs[needed.container])
		}
		ownMs := cmp.Or(container.StopGrace.AsDuration().Milliseconds(), DefaultStopGraceMs)
		chainMs[container.Name] = ownMs + laterMs
		longestMs = max(longestMs, ownMs+laterMs)
	}
	return uint32(min(longestMs+unmountMs, MaxGraceMs))
}

// EditContainers lets edit change the spec of each container of a written or effective spec, and keeps the devices of a pod
// in step. The spec must share no message with another one. Fields that a container lacks can't be changed this way.
func EditContainers(spec *blixardv1.VMSpec, edit func(bootspec.Container)) {
	if !bootspec.IsPod(spec) {
		edit(bootspec.Container{Spec: spec})
		return
	}

	entries := bootspec.PodContainers(spec)
	for i, container := range bootspec.Containers(spec) {
		edit(container)
		entries[i] = bootspec.WithSpec(container.PodEntry, container.Spec)
	}
	if spec.GetBoot() != nil {
		gatherDevices(spec)
	}
}

// ContainerSpec returns the spec of the container with a name, or nil. The spec may be nil.
func ContainerSpec(spec *blixardv1.VMSpec, name string) *blixardv1.VMSpec {
	if name == "" {
		return spec
	}
	if container := ContainerNamed(spec, name); container != nil {
		return bootspec.SpecOf(spec, container)
	}
	return nil
}

// ContainerNamed returns a container of a written or effective spec, or nil.
func ContainerNamed(spec *blixardv1.VMSpec, name string) *blixardv1.Container {
	for _, container := range bootspec.PodContainers(spec) {
		if container.GetName() == name {
			return container
		}
	}
	return nil
}

// ContainerField turns the path of a field in a container's spec into its path in the spec of the VM.
func ContainerField(spec *blixardv1.VMSpec, name, field string) string {
	i := slices.IndexFunc(bootspec.PodContainers(spec), func(c *blixardv1.Container) bool { return c.GetName() == name })
	if i < 0 {
		return field
	}

	inner := strings.TrimPrefix(strings.TrimPrefix(field, "spec."), "boot.")
	first, _, _ := strings.Cut(strings.ReplaceAll(inner, "[", "."), ".")
	if findField(new(blixardv1.Container).ProtoReflect(), first) == nil {
		return field
	}
	return fmt.Sprintf("%s[%d].%s", containersField(spec), i, inner)
}

func containersField(spec *blixardv1.VMSpec) string {
	if spec.GetPod() != nil {
		return "spec.pod.containers"
	}
	return "spec.boot.containers"
}

// Services returns the services of a VM's containers, each once.
func Services(spec *blixardv1.VMSpec) (services []string) {
	if spec.GetService() != "" {
		return []string{spec.Service}
	}
	for _, container := range bootspec.PodContainers(spec) {
		if container.Service != "" && !slices.Contains(services, container.Service) {
			services = append(services, container.Service)
		}
	}
	return services
}

// ShareService reports whether two VMs have replicas of the same service.
func ShareService(a, b *blixardv1.VMSpec) bool {
	others := Services(b)
	return slices.ContainsFunc(Services(a), func(service string) bool { return slices.Contains(others, service) })
}
