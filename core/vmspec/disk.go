package vmspec

import blixardv1 "github.com/blixard/blixard/proto/blixard/v1"

// Directory is the disk name for all files in the directory of a flake or process VM. microvm.nix
// puts a flake's volumes there.
const Directory = "directory"

// OwnDisks returns the names of the disks that belong to a VM alone and that its guest
// may write, in the order of the spec. Disks that are kept in a volume are left out.
func OwnDisks(spec *blixardv1.VMSpec) (names []string) {
	for _, d := range spec.GetBoot().GetDisks() {
		if !d.ReadOnly && OwnMount(spec, d.Name) == nil {
			names = append(names, d.Name)
		}
	}
	for _, v := range spec.GetNixos().GetDisks() {
		if !v.GetReadOnly() && OwnMount(spec, ImageOf(v)) == nil {
			names = append(names, ImageOf(v))
		}
	}
	if spec.GetFlake() != nil && len(spec.Volumes) == 0 || spec.GetProcess() != nil {
		names = append(names, Directory)
	}
	return append(names, spec.GetFlake().GetConfig().GetHostVolumes()...)
}

// ImageOf returns the path of the image of a NixOS volume, in the directory of its VM.
func ImageOf(v *blixardv1.NixosDisk) string {
	if v.IsRoot() {
		return RootImage
	}
	return v.GetPath()
}

// KeepsData reports whether a VM may write something on its host that another host does
// not have.
func KeepsData(spec *blixardv1.VMSpec) bool {
	return len(OwnDisks(spec)) > 0 || len(spec.GetVolumes()) > 0 || WritesShares(spec.GetShares())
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
