package vmspec

import (
	"path"
	"slices"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// The limits of replicated disks. A writer has two bitmaps of a disk for each other copy.
const (
	MaxCopies        = 3
	MaxReplicatedMiB = 4 << 20
)

// Copies is the capability to write replicated volumes.
var (
	Copies     = hypervisor.Of(logv1.Capability_CAPABILITY_COPIES)
	WantCopies = schedule.Capability{Bit: uint64(Copies), Name: hypervisor.Name(logv1.Capability_CAPABILITY_COPIES)}
)

func checkCopies(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.copies"
	isTooLarge := func(d *blixardv1.Disk) bool { return !d.GetReadOnly() && d.SizeMiB() > MaxReplicatedMiB }
	switch {
	case s.Copies > MaxCopies:
		return text.Invalid(field, text.OutOfRange, s.Copies, 1, MaxCopies)
	case s.Copies <= 1:
		return nil
	case s.GetProcess() != nil:
		return text.Invalid(field, text.CopiesOfProcess)
	case len(s.Devices) > 0:
		return text.Invalid(field, text.CopiesWithDevices)
	case s.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		return text.Invalid(field, text.CopiesWithReplace)
	case slices.ContainsFunc(s.GetBoot().GetDisks(), isTooLarge):
		return text.Invalid(field, text.CopiesTooLarge)
	case NixBuilt(s):
		return checkNixCopies(s)
	}
	return nil
}

// checkTies refuses copies, and on_host_loss replace, for a VM that would lack something on each other host. The
// cluster checks the paths that hosts can declare as shared.
func checkTies(name string, s *blixardv1.VMSpec) *logv1.Error {
	field := "spec.on_host_loss"
	switch {
	case s.Copies > 1:
		field = "spec.copies"
		if err := checkCopiesCoverData(name, s); err != nil {
			return err
		}
	case s.OnHostLoss != blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		return nil
	}

	if names := unlabelledInterfaces(s); len(names) > 0 && NixBuilt(s) {
		return text.Invalid(field, text.InterfaceNeedsLabel, names[0])
	}
	return nil
}

// checkCopiesCoverData refuses copies if the VM writes data that neither they nor a shared file system can have.
func checkCopiesCoverData(name string, s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.copies"
	for _, use := range bootspec.PathUses(s, nil) {
		// A writable share may be one file system on several hosts. The cluster checks that.
		isBesideCopies := use.Kind == bootspec.SharePath && hasDisks(s)
		switch {
		case use.Kind == bootspec.LivePath:
			return text.Invalid(field, text.CopiesWithLiveShare, name, use.Path)
		case use.IsProvidedByHost() || isBesideCopies:
		case use.Importable:
			return text.Invalid(field, text.CopiesOfHostData, name, use.Path)
		case use.Kind == bootspec.ImagePath:
			return text.Invalid(field, text.CopiesOfOtherStorage, use.Path)
		default:
			return text.Invalid(field, text.CopiesOfShare, use.Path)
		}
	}

	for _, mount := range s.GetFlake().GetConfig().GetMounts() {
		switch {
		case path.IsAbs(mount.GetSource()):
		case bootspec.IsImportable(mount):
			return text.Invalid(field, text.CopiesOfHostData, name, mount.GetSource())
		default:
			return text.Invalid(field, text.CopiesOfOtherStorage, mount.GetSource())
		}
	}
	return nil
}

// DefaultCopyCount returns the number of copies for a new VM: that of its spec, or else standard if the VM keeps data
// and can have copies. volume returns the record with a name.
func DefaultCopyCount(spec *blixardv1.VMSpec, standard uint32, volume func(string) *logv1.ClusterVolume) uint32 {
	if spec.Copies != 0 {
		return spec.Copies
	}
	hasLastingData := KeepsData(spec) && !spec.DeleteAfterEnd
	if standard <= 1 || !hasLastingData {
		return 0
	}

	const anyName = "a"
	replicated := logv1.Shallow(spec)
	replicated.Copies = standard
	if ValidateVM(anyName, replicated) != nil {
		return 0
	}
	for _, mount := range spec.Volumes {
		if volume(mount.Volume).GetSpec().GetSizeMib() > MaxReplicatedMiB {
			return 0
		}
	}
	return standard
}

// Supports reports whether one of the hypervisors that can run a spec has a capability.
func Supports(spec *blixardv1.VMSpec, c hypervisor.Set) bool {
	kinds := Kinds(spec, Wanted(spec)|c)
	return slices.ContainsFunc(kinds, func(k *hypervisor.Kind) bool { return k.Can().Has(c) })
}
