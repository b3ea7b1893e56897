package newest

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// IsStarted reports whether a VM has a host that should run it.
func IsStarted(vm *logv1.VM) bool {
	shouldRun := vm.Run && vm.FinishedRun != vm.RunGeneration
	return shouldRun && vm.Placement != nil && !vm.Placement.Held
}

// TakesAway reports whether next lacks a container, a disk, a secret or an access to a volume that old has.
func TakesAway(old, next *blixardv1.VMSpec) bool {
	kept := belongings(next)
	return slices.ContainsFunc(belongings(old), func(name string) bool { return !slices.Contains(kept, name) })
}

func belongings(spec *blixardv1.VMSpec) []string {
	names := bootspec.HostVolumes(spec)
	for _, disk := range bootspec.OwnDisks(spec) {
		names = append(names, "disk "+disk.Name)
	}
	for _, container := range bootspec.Containers(spec) {
		if container.PodEntry != nil {
			names = append(names, "container "+container.Name)
		}
		for _, mount := range container.Spec.GetSecrets() {
			names = append(names, container.Name+" has the secret "+mount.Secret)
		}
		for _, mount := range container.Spec.GetVolumes() {
			names = append(names, container.Name+" reads "+mount.Volume)
			if !mount.ReadOnly {
				names = append(names, container.Name+" writes "+mount.Volume)
			}
		}
	}
	return names
}
