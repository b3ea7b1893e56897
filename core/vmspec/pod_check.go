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

// MaxContainers is the size of the largest pod.
const MaxContainers = 64

// maxPodKiB limits the specs of a pod's containers together. An answer of the API has them four times.
const maxPodKiB = 512

// relation is the reference of one container to another.
type relation struct{ field, container string }

func relationsOf(container *blixardv1.Container) (list []relation) {
	for _, joined := range []relation{{"network_of", container.NetworkOf}, {"pid_of", container.PidOf}, {"ipc_of", container.IpcOf}} {
		if joined.container != "" {
			list = append(list, joined)
		}
	}
	for _, dependency := range container.StartAfter {
		list = append(list, relation{"start_after", dependency.GetName()})
	}
	for _, entry := range container.VolumesFrom {
		name, _ := parseVolumesFrom(entry)
		list = append(list, relation{"volumes_from", name})
	}
	return list
}

// inDependencyOrder checks the names of a pod's containers and their references to each other. In the result, each
// container follows those that it refers to.
func inDependencyOrder(pod *blixardv1.VMSpec) (ordered []*blixardv1.Container, _ *logv1.Error) {
	if err := checkContainerList(pod); err != nil {
		return nil, err
	}

	isVisited := map[string]bool{}
	var visit func(*blixardv1.Container) *logv1.Error
	visit = func(container *blixardv1.Container) *logv1.Error {
		if isVisited[container.Name] {
			return nil
		}
		isVisited[container.Name] = true

		for _, needed := range relationsOf(container) {
			other := ContainerNamed(pod, needed.container)
			if other == nil {
				return text.Invalid(ContainerField(pod, container.Name, needed.field), text.ContainerUnknown, needed.container)
			}
			if err := visit(other); err != nil {
				return err
			}
			if !slices.Contains(ordered, other) { // its own visit has led here
				return text.Invalid(ContainerField(pod, container.Name, needed.field), text.ContainerCycle, container.Name)
			}
		}
		ordered = append(ordered, container)
		return nil
	}

	for _, container := range bootspec.PodContainers(pod) {
		if err := visit(container); err != nil {
			return nil, err
		}
	}
	return ordered, nil
}

// CheckPodSize checks the number and the size of a spec's containers. Each container copies the lists of its VM, so this
// must precede any other use of a spec that is not validated. The spec may be nil.
func CheckPodSize(pod *blixardv1.VMSpec) *logv1.Error {
	field := containersField(pod)
	containers := bootspec.PodContainers(pod)
	if len(containers) == 0 {
		return nil
	}
	if len(containers) > MaxContainers {
		return text.Invalid(field, text.TooMany, len(containers), MaxContainers)
	}

	// Each container is shown with these fields of the pod.
	repeatedBytes := proto.Size(&blixardv1.VMSpec{Require: pod.Require, StartAfter: pod.StartAfter})
	if kib := (proto.Size(pod) + len(containers)*repeatedBytes) >> 10; kib > maxPodKiB {
		return text.Invalid(field, text.PodTooLarge, kib, maxPodKiB)
	}
	return nil
}

// checkContainerList checks the size of a pod, the names of its containers, and their fields that a VMSpec lacks.
func checkContainerList(pod *blixardv1.VMSpec) *logv1.Error {
	field := containersField(pod)
	containers := bootspec.PodContainers(pod)
	if len(containers) == 0 {
		return text.Invalid(field, text.PodEmpty)
	}
	if err := CheckPodSize(pod); err != nil {
		return err
	}

	for i, container := range containers {
		if err := checkContainerFields(container, containers[:i]); err != nil {
			err.Field = fmt.Sprintf("%s[%d].%s", field, i, strings.TrimPrefix(err.Field, "spec."))
			return err
		}
	}
	return nil
}

func checkContainerFields(container *blixardv1.Container, earlier []*blixardv1.Container) *logv1.Error {
	if err := ValidateName(container.GetName()); err != nil {
		return err
	}

	switch {
	case slices.ContainsFunc(earlier, func(other *blixardv1.Container) bool { return other.Name == container.Name }):
		return text.Invalid("name", text.Duplicate, container.Name)
	case container.NetworkOf != "" && len(container.Interfaces) > 0:
		return text.Invalid("interfaces", text.ContainerSharesNetwork, container.NetworkOf)
	case len(container.VolumesFrom) > MaxContainers:
		return text.Invalid("volumes_from", text.TooMany, len(container.VolumesFrom), MaxContainers)
	}
	return firstError(
		checkDependencies(&blixardv1.VMSpec{StartAfter: container.StartAfter}),
		ValidateLabels("labels", container.Labels),
		ValidateAnnotations("annotations", container.Annotations),
	)
}

// checkWrittenPod checks a pod with placeholders for its images.
func checkWrittenPod(pod *blixardv1.VMSpec) *logv1.Error {
	if err := firstError(checkNoContainerFields(pod), checkProgramMemory(pod)); err != nil {
		return err
	}

	resolved, err := Resolve(pod, func(container bootspec.Container) (*blixardv1.VMSpec, *logv1.Error) {
		if err := firstError(checkUnits(container.Spec), checkVariables(container.Spec), checkImage(container.Spec)); err != nil {
			return nil, err
		}
		alone := withPlaceholderImage(container.Spec)
		return alone, firstError(checkContainerSpec(alone), checkContainerSysctls("spec.image", alone))
	})
	if err != nil {
		return err
	}
	return firstError(checkEachAttached(pod), checkJoined(pod, resolved), checkPodVM(resolved))
}

// checkEffectivePod checks a pod with programs. A user can write such a spec too, as can the author of a backup.
func checkEffectivePod(pod *blixardv1.VMSpec) *logv1.Error {
	if err := checkNoContainerFields(pod); err != nil {
		return err
	}
	if _, err := inDependencyOrder(pod); err != nil {
		return err
	}
	for _, container := range bootspec.Containers(pod) {
		if err := checkEffectiveContainer(container); err != nil {
			err.Field = ContainerField(pod, container.Name, err.Field)
			return err
		}
	}

	// Rights, holds and references are decided by the lists of the VM, so they must be those of the containers.
	gathered := proto.CloneOf(pod)
	gatherDevices(gathered)
	if !logv1.Equal(gathered, pod) {
		return text.Invalid("spec.boot.containers", text.PodDevicesDiffer)
	}
	return firstError(checkEachAttached(pod), checkJoined(pod, pod), checkPodVM(pod))
}

// checkJoined checks the containers of an effective spec against those whose namespaces they use. Errors name the fields of written.
func checkJoined(written, pod *blixardv1.VMSpec) *logv1.Error {
	for _, container := range bootspec.Containers(pod) {
		entry := container.PodEntry
		refuse := func(field string, reason *text.Template, argument any) *logv1.Error {
			return text.Invalid(ContainerField(written, container.Name, field), reason, argument)
		}

		networkOwner := ContainerSpec(pod, cmp.Or(entry.NetworkOf, container.Name))
		switch {
		case ContainerNamed(pod, entry.NetworkOf).GetNetworkOf() != "":
			return refuse("network_of", text.ContainerChain, entry.NetworkOf)
		case ContainerNamed(pod, entry.PidOf).GetPidOf() != "":
			return refuse("pid_of", text.ContainerChain, entry.PidOf)
		case ContainerNamed(pod, entry.IpcOf).GetIpcOf() != "":
			return refuse("ipc_of", text.ContainerChain, entry.IpcOf)
		case probesOwnAddress(container.Spec) && !namesNetwork(networkOwner):
			port := cmp.Or(entry.Health.GetTcp().GetPort(), entry.Health.GetHttp().GetPort())
			return refuse("health", text.ProbeNeedsNetwork, port)
		}
	}
	return nil
}

func checkEffectiveContainer(container bootspec.Container) *logv1.Error {
	isForeign := func(disk *blixardv1.Disk) bool {
		if disk == nil || bootspec.ServesAllContainers(disk) {
			return true
		}
		boot := container.Spec.GetBoot()
		return !slices.Contains(bootspec.SharedDisks(boot), disk) && !bootspec.IsFilesDisk(boot, disk)
	}
	if container.PodEntry.GetProgram() == nil || slices.ContainsFunc(container.PodEntry.Disks, isForeign) {
		return text.Invalid("spec.boot.program", text.ContainerSource)
	}

	spec := container.Spec
	return firstError(checkUnits(spec), checkVariables(spec), checkProgramMemory(spec), checkContainerSpec(spec), checkContainerSysctls("spec.boot.program", spec))
}

// checkContainerSpec checks the spec of a container, with its program.
func checkContainerSpec(s *blixardv1.VMSpec) *logv1.Error {
	return runChecks(s,
		checkEnums, checkVCPUs, CheckInterfaces, checkContainerMounts, checkGuestMounts, checkFiles, checkSecrets,
		checkSource, checkProgramDisks, checkTimes, checkWeights, checkPolicies, checkHealth, checkService)
}

func checkContainerSysctls(field string, s *blixardv1.VMSpec) *logv1.Error {
	options := s.GetBoot().GetProgram().GetGuest()
	for i, setting := range options.GetSysctls() {
		name, _, _ := bootspec.ParseSysctl(setting)
		if !options.Privileged && !bootspec.IsNamespacedSysctl(name) {
			return text.Invalid(fmt.Sprintf("%s.guest.sysctls[%d]", field, i), text.SysctlAffectsPod, name)
		}
	}
	return nil
}

// checkContainerMounts checks each volume and share alone, because a container may mount one of them several times.
func checkContainerMounts(s *blixardv1.VMSpec) *logv1.Error {
	if n := len(s.Volumes); n > mostDisks(s.GetBoot()) {
		return text.Invalid("spec.volumes", text.TooMany, n, mostDisks(s.GetBoot()))
	}
	if n := len(s.Shares); n > maxImageShares {
		return text.Invalid("spec.shares", text.TooMany, n, maxImageShares)
	}

	for i, mount := range s.Volumes {
		if err := checkVolumeMount(fmt.Sprintf("spec.volumes[%d]", i), mount, nil, nil); err != nil {
			return err
		}
	}
	for i, share := range s.Shares {
		if err := checkShare(fmt.Sprintf("spec.shares[%d]", i), share, map[string]bool{}); err != nil {
			return err
		}
	}
	return nil
}

// checkPodVM checks what the containers of an effective spec have in common.
func checkPodVM(pod *blixardv1.VMSpec) *logv1.Error {
	if !bootspec.HasOwnDisk(pod, bootspec.WritableLayerDisk) {
		return text.Invalid("spec.boot.disks", text.ProgramNeedsDisk, bootspec.WritableLayerDisk)
	}
	return runChecks(pod,
		checkEnums, checkVCPUs, checkMemory, checkCopies, checkVolumes, checkDevices, checkHypervisor, checkSource, checkSlots,
		checkRequire, checkTimes, checkWeights, checkPolicies, checkDependencies)
}

// checkNoContainerFields refuses a field of a pod's VM that would have no effect on the containers.
func checkNoContainerFields(pod *blixardv1.VMSpec) *logv1.Error {
	isWritten := pod.GetPod() != nil
	fields := []struct {
		name  string
		isSet bool
	}{
		{"interfaces", isWritten && len(pod.Interfaces) > 0},
		{"volumes", isWritten && len(pod.Volumes) > 0},
		{"shares", isWritten && len(pod.Shares) > 0},
		{"secrets", isWritten && len(pod.Secrets) > 0},
		{"boot.program", pod.GetBoot().GetProgram() != nil},
		{"health", pod.Health != nil},
		{"service", pod.Service != ""},
		{"domains", len(pod.Domains) > 0},
		{"restart_policy", pod.RestartPolicy > blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS},
		{"max_restarts", pod.MaxRestarts != 0},
	}
	for _, field := range fields {
		if field.isSet {
			return text.Invalid("spec."+field.name, text.PodHasField)
		}
	}
	return nil
}

// ValidateVMName is ValidateName for a request that can't be about one container of a pod.
func ValidateVMName(name string) *logv1.Error {
	vm, container := bootspec.SplitName(name)
	if isResourceName(vm) && isResourceName(container) {
		return text.Invalid("name", text.NameIsOfContainer, name, vm)
	}
	return ValidateName(name)
}

// ParseContainerName checks and splits the name VM or VM/CONTAINER.
func ParseContainerName(name string) (vm, container string, _ *logv1.Error) {
	vm, container = bootspec.SplitName(name)
	if isResourceName(vm) && isResourceName(container) {
		return vm, container, nil
	}
	return name, "", ValidateName(name)
}
