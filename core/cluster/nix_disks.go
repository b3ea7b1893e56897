package cluster

import (
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// An image of a flake is a volume of its own if the spec lists it, and otherwise a file in the directory volume. An
// update can change that in one direction only: the first start with a new volume moves the file out of the directory.
// A spec that would look for it there again is refused, because its runner would create an empty image.

// checkNoImageIsHidden refuses a spec whose runner would not find an image that has become a volume of the VM.
func (s *State) checkNoImageIsHidden(vm *logv1.VM, spec *blixardv1.VMSpec) *logv1.Response {
	if spec.GetFlake() == nil {
		return nil
	}

	for _, v := range s.OwnVolumes(vm) {
		isCreatedOrPending := v.IsCreated() || v.GetPending().GetPopulateFrom() != nil
		hasData := isCreatedOrPending && !v.IsReplaced()
		if hasData && vmspec.MayKeepInDirectory(spec, v.Disk) {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImageWouldBeHidden, v.Disk)
		}
	}
	return nil
}

// directoryBefore returns VolumeConfig.Directory for a volume of a VM.
func (s *State) directoryBefore(vm *logv1.VM, v *logv1.ClusterVolume) *logv1.DesiredVolume {
	if vm.Spec.GetFlake() == nil || v.Disk == vmspec.Directory {
		return nil
	}

	directory := s.ownVolume(vm, vmspec.Directory)
	if directory == nil || directory.IsDeleting() {
		return nil
	}

	mayHaveData := directory.IsCreated() || directory.GetLocating() != nil || directory.GetPending().GetPopulateFrom() != nil
	return &logv1.DesiredVolume{Uid: directory.Uid, Name: directory.Name, Created: mayHaveData}
}

// buildOf returns the pins and the runner of one of a VM's spec generations.
func (s *State) buildOf(vm *logv1.VM, generation uint32) (*logv1.Pins, *logv1.Runner) {
	for _, g := range s.History(vm.Name) {
		if g.SpecGeneration == generation {
			return g.Pins, g.Runner
		}
	}
	return vm.Pins, vm.Runner
}

// adaptNixClone changes the spec of a snapshot of the VM original, so that a VM with another name can run beside it.
func adaptNixClone(spec *blixardv1.VMSpec, original string) {
	// The attribute defaults to the VM's name, which the clone does not have.
	if flake := spec.GetFlake(); flake != nil && flake.Attribute == "" {
		flake.Attribute = original
	}

	// These would collide with the original's.
	for _, nic := range spec.NixosInterfaces() {
		nic.Mac = ""
		nic.Ports = nil
		if tap := nic.GetTap(); tap != nil {
			tap.Name = ""
		}
	}
}

// inheritBuild gives a clone the system that has written the disks of its snapshot. A NixOS spec is built again from the
// same pins, because its runner contains the VM's name, machine id and addresses.
func inheritBuild(vm *logv1.VM, snapshot *logv1.VMSnapshot) {
	vm.Pins = snapshot.Pins
	if vm.Spec.GetFlake() != nil && snapshot.Runner != nil {
		vm.Runner = snapshot.Runner
	}
}
