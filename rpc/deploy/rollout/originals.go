package rollout

import (
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// reusedBy returns those of Options.ReuseOriginals that a VM is to use with a spec. Other VMs must not get the permission.
func (p *Plan) reusedBy(c *Change, spec *blixardv1.VMSpec) []string {
	isUnused := func(path string) bool {
		isImported := slices.ContainsFunc(spec.GetFlake().GetImports(), func(i *blixardv1.ImportedPath) bool { return i.Path == path })
		isCopied := c.Creates() && (isImported || c.group.TakeOver.GetDirectory() == path)
		isVolume := slices.Contains(bootspec.DeclaredImages(spec), path) || bootspec.HasOwnDisk(spec, path) // it may replace other data
		isInner := slices.ContainsFunc(bootspec.Imports(spec), func(v *blixardv1.MicrovmVolume) bool {
			return slices.Contains(bootspec.InnerSources(v), path) // so may this
		})
		return !isCopied && !isVolume && !isInner && !bootspec.HasPath(bootspec.DataUses(spec, nil), path)
	}
	return slices.DeleteFunc(slices.Clone(p.Options.ReuseOriginals), isUnused)
}

// checkImports refuses replicas of a VM with imported disks, and warns if a VM is to run without such a disk.
func (p *Plan) checkImports(c *Change) error {
	imports := bootspec.Imports(c.Spec)
	if len(imports) > 0 && c.record.Replica > 1 {
		return refuse("set the replicas of "+c.group.Name+" to 1",
			"%s has imported %s into a disk, which would be empty for the replica %s", c.group.Name, imports[0].Origin.Source, c.Name)
	}

	unused := vmspec.UnusedImports(c.Spec)
	for _, volume := range bootspec.Imports(c.Before.GetSpec()) {
		original := volume.Origin.Source
		switch {
		case bootspec.HasPath(bootspec.DataUses(c.Spec, nil), original):
			addOnce(&p.Warnings, "%s returns to %s, and loses what it has written since the import. Its disk %s is kept.", c.Name, original, volume.Image)
		case slices.ContainsFunc(unused, func(i *blixardv1.ImportedPath) bool { return i.Path == original }):
			addOnce(&p.Warnings, "%s no longer gets its disk %s, because the flake has dropped %s. The disk is kept, and returns with that path.",
				c.Name, volume.Image, original)
		}
	}
	return nil
}
