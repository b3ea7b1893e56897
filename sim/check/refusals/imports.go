package refusals

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// imports has the refusals for a next spec that would give a VM empty or outdated data (docs/spec/nixos-existing.md).
// reused has the paths that the request permits.
func (p *prediction) imports(vm *logv1.VM, spec *blixardv1.VMSpec, reused []string) {
	isNamed := func(name string) bool {
		return slices.Contains(reused, name) || slices.Contains(vm.ReusedOriginals, name)
	}
	oldSources := bootspec.MountSources(vm.Spec.GetFlake().GetConfig())
	config := spec.GetFlake().GetConfig()

	for _, disk := range bootspec.Imports(vm.Spec) {
		hasSameOrigin := func(other *blixardv1.MicrovmVolume) bool { return other.Origin.GetSource() == disk.Origin.Source }
		keepsPath := slices.Contains(bootspec.MountSources(config), disk.Origin.Source) || slices.ContainsFunc(config.GetVolumes(), hasSameOrigin)
		if keepsPath || bootspec.HasOwnDisk(spec, disk.Image) {
			continue
		}

		for _, mount := range config.GetMounts() {
			p.must(text.ImportMountPointTaken, mount.MountPoint == disk.Origin.MountPoint && !isNamed(mount.Source))
		}
		for _, volume := range config.GetVolumes() {
			isEmpty := volume.Origin == nil && !bootspec.HasOwnDisk(vm.Spec, volume.Image)
			p.must(text.ImportReplacedByVolume, isEmpty && !isNamed(volume.Image))
		}
	}

	for _, disk := range bootspec.Imports(spec) {
		isListed := slices.ContainsFunc(vm.Spec.GetFlake().GetImports(), func(i *blixardv1.ImportedPath) bool { return i.Image == disk.Image })
		isNewImport := slices.Contains(oldSources, disk.Origin.Source)
		p.must(text.ImportSuperseded, !isListed && !isNewImport && !isNamed(disk.Origin.Source))
	}

	for _, source := range bootspec.MountSources(config) {
		importsItHere := func(other *logv1.VM) bool {
			isNeighbor := other.Uid != vm.Uid && other.ShareNodeId == vm.Placement.GetNodeId()
			return isNeighbor && slices.Contains(other.Importing, source)
		}
		isNew := !slices.Contains(oldSources, source) && !slices.Contains(vm.Importing, source)
		p.must(text.ImportUnderWay, isNew && p.anyVM(importsItHere))
	}
}
