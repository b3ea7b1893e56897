package record

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// This file has the rules by which its disks tie a VM to its host.

// HoldsData reports whether a VM may have written data to its host, under its current spec or an
// earlier one that may still run.
func HoldsData(vm *logv1.VM) bool {
	isOwnDisk := func(hold *logv1.VolumeHold) bool { return hold.OwnDisk != "" }
	return vmspec.KeepsData(vm.Spec) || slices.ContainsFunc(vm.Volumes, isOwnDisk)
}

// WaitsForHost reports whether a VM stays on its host when the host is lost. If on_host_loss is not
// set, a VM stays if it holds data that no other host has.
func WaitsForHost(vm *logv1.VM) bool {
	if IsTiedByShare(vm) { // even with on_host_loss replace
		return true
	}
	if policy := vm.Spec.GetOnHostLoss(); policy != blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED {
		return policy == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	return HoldsData(vm) && len(vm.CopyNodes) == 0
}

// StaysWithData reports whether a VM has disks or shares that it would lack on another host.
func StaysWithData(vm *logv1.VM) bool {
	return IsTiedByShare(vm) || (WaitsForHost(vm) && HoldsData(vm))
}

// AllowsNewDisks reports whether a VM may start on another host without its data.
func AllowsNewDisks(vm *logv1.VM) bool {
	return vm.Spec.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
}

// OwnHold returns a VM's hold of one of its own disks, or nil.
func OwnHold(vm *logv1.VM, disk string) *logv1.VolumeHold {
	for _, hold := range vm.GetVolumes() {
		if hold.OwnDisk == disk && disk != "" {
			return hold
		}
	}
	return nil
}

// RenewHold makes the copy vm hold next, in place of the earlier volume with that name.
func RenewHold(vm *logv1.VM, next *logv1.ClusterVolume) {
	for i, hold := range vm.Volumes {
		if hold.Volume == next.Name {
			vm.Volumes[i] = proto.CloneOf(hold)
			vm.Volumes[i].Uid = next.Uid
		}
	}
}

// MissingDisksAdvice returns the remedy for a VM with missing disks.
func MissingDisksAdvice(vm *logv1.VM, missing []*logv1.ClusterVolume) string {
	var names []string
	for _, v := range missing {
		names = append(names, v.Disk)
	}
	return text.DiskChoices.With(vm.Name, strings.Join(names, ","))
}
