package cmdclient

import (
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// AdviseOnDisk returns the advice for a program that did not start because of a disk of its VM, or "".
func AdviseOnDisk(vm *blixardv1.VM, exit *blixardv1.ExecVMExit) string {
	fault := &advice.DiskFault{Reason: exit.GetDiskFault(), Volume: exit.GetFaultyVolume()}
	name, _ := bootspec.SplitName(vm.GetName())
	return bootspec.RemedyFor(fault, name, vm.GetEffectiveSpec()).String()
}
