package restore

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Invariant: a restore never starts a VM with an empty directory in place of a share that it wrote at its backup.
//
// Suppose that db had the live share ./data, and was deleted. Only a user can give it that share again, so the restored db
// stays stopped. If a deploy or 'vm unshare' has given db a volume at that place, the saved spec would remove the volume
// and bring no data, so the restore is refused.

// findLostShares sets the lost shares of a VM that is restored in place, or returns a refusal.
func (p *plan) findLostShares(vm *plannedVM, isDropped func(container string, share *blixardv1.Share) bool) error {
	for _, container := range bootspec.Containers(vm.op.Generation.Spec) {
		present := vmspec.ContainerSpec(vm.present.GetSpec(), container.Name)
		for _, share := range container.Spec.Shares {
			if share.ReadOnly || !isDropped(container.Name, share) {
				continue
			}
			for _, mount := range present.GetVolumes() {
				if mount.MountPoint != "" && mount.MountPoint == share.MountPoint {
					return p.errShareIsNowVolume(vm, share.Source, mount)
				}
			}

			vm.starts = false
			if !slices.Contains(vm.lostShares, share.Source) {
				vm.lostShares = append(vm.lostShares, share.Source)
			}
		}
	}
	return nil
}

func (p *plan) errShareIsNowVolume(vm *plannedVM, path string, mount *blixardv1.VolumeMount) error {
	what := fmt.Sprintf("%s now has the volume %s in place of the share %s, and the restore would leave it with neither",
		vm.op.Name, mount.Volume, path)
	const otherData = "restore other data one by one, as vm/NAME or volume/NAME"

	data := p.contentOfShare(vm.backup, path)
	if data.saved == nil {
		return apierr.FailedPrecondition(what, "choose a backup with that volume with --at; or "+otherData)
	}

	// An import replaces the whole volume, of which the VM may mount only a part.
	fill := exportCommand(data).Quoted()
	if mount.Subpath != "" {
		export := advice.Blixard("volume", "export", mount.Volume, "DIRECTORY").Quoted()
		fill = export + ", remove DIRECTORY/" + mount.Subpath + ", run " + exportCommandTo(data, "DIRECTORY/"+mount.Subpath).Quoted()
	}
	return apierr.FailedPrecondition(what, fmt.Sprintf("to replace the files in the volume, run %s, run %s, and then %s and %s; %s",
		advice.Blixard("stop", vm.op.Name).Quoted(), fill,
		advice.Blixard("volume", "import", mount.Volume, "DIRECTORY", "--replace").Quoted(),
		advice.Blixard("start", vm.op.Name).Quoted(), otherData))
}

// reportLostShares tells how a VM gets its data back. A deploy makes a live share of a directory on one machine, and a
// volume on several, so the files must be in the directory first.
func (p *plan) reportLostShares(vm *plannedVM) {
	for _, path := range vm.lostShares {
		next := "deploy again, or use 'blixard vm update', so that the VM gets that directory, and only then run " +
			advice.Blixard("start", vm.op.Name).Quoted()
		if data := p.contentOfShare(vm.backup, path); data.saved != nil {
			next = "move " + path + " aside if it exists, and run " + exportCommandTo(data, path).Quoted() + "; then " + next
		}
		p.omit(next, "%s stays stopped, because it would start without the data of its share %s, which a restore can't give to it", vm.op.Name, path)
	}
}

// hasLostShare reports whether the restore leaves a VM of the state without a share that it writes.
func (g *group) hasLostShare(vm *logv1.VM) bool {
	return slices.ContainsFunc(g.vms, func(planned *plannedVM) bool { return planned.op.Name == vm.Name && len(planned.lostShares) > 0 })
}
