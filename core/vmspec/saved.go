package vmspec

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// ValidateSaved checks the specs and the pins that a backup has for a VM. The generation may be nil.
func ValidateSaved(name string, saved *logv1.Generation) *logv1.Error {
	for _, spec := range []*blixardv1.VMSpec{saved.GetSpec(), saved.GetWrittenSpec()} {
		if err := ValidateVM(name, spec); err != nil {
			return err
		}
	}

	// The effective spec of a container has its files and its program in place of the image's name.
	isResolved := hasSameKind(saved.Spec, saved.WrittenSpec)
	if NamesImages(saved.WrittenSpec) {
		isResolved = bootspec.HasPrograms(saved.Spec.GetBoot())
	}
	hasStrayRunner := saved.Runner != nil && !NixBuilt(saved.Spec)
	if !isResolved || !HaveSameContainers(saved.Spec, saved.WrittenSpec) || hasStrayRunner {
		return text.Invalid("spec", text.RestoreMalformed)
	}

	if saved.Pins == nil {
		return nil
	}
	return ValidatePins(saved.Pins)
}

// HaveSameContainers reports whether the containers of two specs have the same names, in the same order.
func HaveSameContainers(a, b *blixardv1.VMSpec) bool {
	hasSameName := func(one, other *blixardv1.Container) bool { return one.GetName() == other.GetName() }
	return slices.EqualFunc(bootspec.PodContainers(a), bootspec.PodContainers(b), hasSameName)
}

// MayRevert reports whether a VM can get the effective spec of a backup, together with its writable disks. That is
// always so for a backup of the same VM, but the backup may be of an earlier VM with the same name.
func MayRevert(present, saved *blixardv1.VMSpec) bool {
	isContainer := func(spec *blixardv1.VMSpec) bool { return bootspec.HasPrograms(spec.GetBoot()) }
	return hasSameKind(present, saved) && isContainer(present) == isContainer(saved)
}

// MayShareHistory reports whether two effective specs can be generations of one VM. Each writable layer belongs to one
// image, but each new VM begins with the same number for it. So the backup of an earlier VM may use that number otherwise.
func MayShareHistory(a, b *blixardv1.VMSpec) bool { return !confusesLayers(a, b) }

// hasSameKind reports whether two specs have the same kind of source.
func hasSameKind(a, b *blixardv1.VMSpec) bool {
	return fmt.Sprintf("%T", a.Source) == fmt.Sprintf("%T", b.Source) && bootspec.IsPod(a) == bootspec.IsPod(b)
}

// confusesLayers reports whether a container has the same writable layer in two specs, but different images.
func confusesLayers(a, b *blixardv1.VMSpec) bool {
	return slices.ContainsFunc(bootspec.Containers(a), func(container bootspec.Container) bool {
		one := container.Spec.GetBoot()
		other := ContainerSpec(b, container.Name).GetBoot()
		if one.GetProgram() == nil || other.GetProgram() == nil {
			return false
		}
		hasOtherImage := !logv1.Equal(bootspec.RootOf(one).GetSource(), bootspec.RootOf(other).GetSource())
		return hasOtherImage && one.Program.WritableLayer == other.Program.WritableLayer
	})
}
