package vm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Docker's commands treat each container of a pod as a VM with the name POD/CONTAINER. Only a whole VM can be paused
// or deleted.

// vmNameOf returns the name of a container's pod, and any other name unchanged.
func vmNameOf(name string) string {
	vm, _ := bootspec.SplitName(name)
	return vm
}

// JoinPods replaces the containers of a pod by that pod, if names has all of them. get returns the VM with a name, or nil.
func JoinPods(names []string, get func(name string) (*blixardv1.VM, error)) (joined []string, _ error) {
	isUnnamed := func(container *blixardv1.VM) bool { return !slices.Contains(names, container.Name) }
	for _, name := range names {
		if !bootspec.IsContainerName(name) {
			joined = append(joined, name)
			continue
		}

		pod, err := get(vmNameOf(name))
		if err != nil {
			return nil, err
		}
		isWhole := len(pod.GetContainers()) > 0 && !slices.ContainsFunc(pod.Containers, isUnnamed)
		if !isWhole {
			joined = append(joined, name)
		} else if !slices.Contains(joined, pod.Name) {
			joined = append(joined, pod.Name)
		}
	}
	return joined, nil
}

// expandToWholeVMs is expand for a command that can't apply to a part of a pod.
func (r *Resolver) expandToWholeVMs(names *[]string) error {
	if err := r.expand(names); err != nil {
		return err
	}
	joined, err := JoinPods(*names, r.get)
	if err != nil {
		return err
	}
	*names = joined
	return nil
}

// refuseRemovalOfContainer returns the error of 'blixard rm' for a part of a pod.
func refuseRemovalOfContainer(name string) error {
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: fmt.Sprintf("%s can't be deleted without the other containers of its pod", name),
		Next: fmt.Sprintf("stop it with 'blixard stop %s', or remove it from the project and run 'blixard deploy --prune'", name),
	}
}

// findSelfOrContainer returns a VM or one of its containers by name, or nil.
func findSelfOrContainer(vm *blixardv1.VM, name string) *blixardv1.VM {
	if vm.GetName() == name {
		return vm
	}
	for _, container := range vm.GetContainers() {
		if container.Name == name {
			return container
		}
	}
	return nil
}

// provideImagesOfPod is provideImage for each container of a draft.
func (f *SpecFlags) provideImagesOfPod(cli *cmdclient.Client, d *draft.VM, validateOnly bool) error {
	for _, container := range d.Spec.GetPod().GetContainers() {
		if container.GetImage() == nil { // the validation reports that
			continue
		}

		alone := *d
		alone.Spec = bootspec.SpecOf(d.Spec, container)
		alone.Existing = findSelfOrContainer(d.Existing, bootspec.JoinName(d.Name, container.Name))
		if _, err := f.provideImage(cli, &alone, validateOnly); err != nil {
			return err
		}
	}
	return nil
}

// podNotes returns a line for each pod, so that a list of VMs shows where a service runs.
func podNotes(vms []*blixardv1.VM) (notes []string) {
	for _, vm := range vms {
		if containers := bootspec.PodContainers(vm.EffectiveSpec); len(containers) > 0 {
			notes = append(notes, vm.Name+" has the containers "+strings.Join(cmdclient.Names(containers), ", "))
		}
	}
	return notes
}
