package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A scratch volume has no record (see package bootspec), so a spec that declares a disk scratch would drop that disk.
// The data would stay on the host, but the guest would boot without them, and lose each later write.
//
// Invariant: no update, rollback, revert, restore or fallback turns an image with data into a scratch volume. The opposite
// change needs no rule: the spec adds a disk, which begins empty.

// checkScratchIsNew refuses a spec that would break the invariant above.
func (s *State) checkScratchIsNew(vm *logv1.VM, spec *blixardv1.VMSpec) *logv1.Response {
	if image := s.diskThatBecomesScratch(vm, spec); image != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.DiskIsNotScratch, vm.Name, image)
	}
	return nil
}

// diskThatBecomesScratch returns an image of a VM that may have data, and that spec would turn into a scratch volume, or "".
func (s *State) diskThatBecomesScratch(vm *logv1.VM, spec *blixardv1.VMSpec) string {
	for _, image := range spec.GetScratchVolumes() {
		// A host may report a disk just after a rollback has dropped it. That must not block the VM's next update.
		if bootspec.IsScratch(vm.Spec, image) {
			continue
		}
		if mayHaveContent(s.ownVolume(vm, image)) || s.mayBeInDirectory(vm, image) {
			return image
		}
	}
	return ""
}

// mayHaveContent reports whether an own volume, which may be nil, has data or is about to get existing ones. A disk that still
// waits for its first start has none, so a deploy whose build has failed can return to the scratch volume.
func mayHaveContent(volume *logv1.ClusterVolume) bool {
	if volume == nil || volume.IsDeleting() {
		return false
	}
	pending := volume.GetPending()
	return pending == nil || pending.GetTakeOver() != "" || pending.GetPopulateFrom() != nil
}

// mayBeInDirectory reports whether a spec of a VM may have kept an image in the VM's directory volume.
func (s *State) mayBeInDirectory(vm *logv1.VM, image string) bool {
	if !mayHaveContent(s.ownVolume(vm, vmspec.Directory)) {
		return false
	}
	keepsImage := func(earlier *logv1.Generation) bool { return vmspec.MayKeepInDirectory(earlier.Spec, image) }
	return vmspec.MayKeepInDirectory(vm.Spec, image) || slices.ContainsFunc(s.History(vm.Name), keepsImage)
}
