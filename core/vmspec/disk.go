package vmspec

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Directory is the name of the own disk that is the working directory of a process or a flake.
const Directory = bootspec.DirectoryDisk

// OwnDisk is a disk that belongs to one VM.
type OwnDisk = bootspec.OwnDisk

// OwnDisks returns the disks for which a VM gets volumes of its own. Hosts use the same list.
func OwnDisks(spec *blixardv1.VMSpec) []OwnDisk { return bootspec.OwnDisks(spec) }

// KeepsData reports whether a VM may write something on its host, apart from its DataPaths. Each flake may, because its
// scripts run on the host.
func KeepsData(spec *blixardv1.VMSpec) bool {
	return len(OwnDisks(spec)) > 0 || len(spec.GetVolumes()) > 0 || spec.GetFlake() != nil
}

// WaitsForHost reports whether a VM stays on its host when the host is lost. If on_host_loss is not
// set, a VM stays if it keeps data.
func WaitsForHost(spec *blixardv1.VMSpec) bool {
	switch spec.GetOnHostLoss() {
	case blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT:
		return true
	case blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		return false
	}
	return KeepsData(spec)
}

// AllowsEphemeralDisks reports whether an effective spec lets the own disks of its VM be ephemeral.
func AllowsEphemeralDisks(spec *blixardv1.VMSpec, isDeployed bool) bool {
	if len(bootspec.Imports(spec)) > 0 {
		return false
	}
	if spec.OnHostLoss != blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED {
		return allowsReplace(spec)
	}

	// The disks of a VM get as many copies as its volumes, at any time.
	if spec.Copies != 0 || len(spec.Volumes) > 0 {
		return false
	}
	if spec.DeleteAfterEnd {
		return true
	}

	hasOnlyWritableLayer := bootspec.WritableLayerMiB(spec.GetBoot()) > 0 && len(OwnDisks(spec)) == 1
	return isDeployed && hasOnlyWritableLayer
}

// OwnVolumeName returns the name of the volume of a VM's disk. ValidateName rejects such names, so no user can create or attach one.
func OwnVolumeName(vm *logv1.VM, disk string) string { return vm.Name + "." + disk + "." + vm.Uid }

// IsBlankDisk reports whether a disk of a spec begins without content.
func IsBlankDisk(spec *blixardv1.VMSpec, name string) bool {
	return slices.ContainsFunc(spec.GetBoot().GetDisks(), func(d *blixardv1.Disk) bool { return d.Name == name && d.Source == nil })
}
