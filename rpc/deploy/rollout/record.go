package rollout

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Owner is the user of a deploy, and the place of its files. An empty Source matches any.
type Owner struct {
	User   string `json:"user,omitzero"`
	Source string `json:"source,omitzero"`
	// Repository is the same for all checkouts and revisions of a flake. It is empty if that is unknown.
	Repository string `json:"repository,omitzero"`
}

// Release is the part of a deploy that concerns one VM.
type Release struct {
	Owner
	// Number counts the deploys of the project.
	Number uint32 `json:"number,omitzero"`
	// From is the generation to which a rollback returns, or 0.
	From uint32 `json:"from,omitzero"`
	// Created means that the deploy has created the VM, and Deleted that it has deleted others.
	Created bool `json:"created,omitzero"`
	Deleted bool `json:"deleted,omitzero"`
	// Added means that the deploy has created the VM for an older service. A rollback deletes such a VM.
	Added bool `json:"added,omitzero"`
	// Regrouped means that the deploy has moved a service here from another VM. No rollback undoes that.
	Regrouped bool `json:"regrouped,omitzero"`
	// Completed means that the VM had done its work before the deploy, so its earlier version must not run again.
	Completed bool `json:"completed,omitzero"`
}

// Record is what deploys store on a VM. Other resources have only an Owner.
type Record struct {
	Release
	Service string `json:"service,omitzero"`
	Replica int    `json:"replica,omitzero"`
	// Order and Job are the place of the service among its dependencies, for a rollback without the source.
	Order int  `json:"order,omitzero"`
	Job   bool `json:"job,omitzero"`
	// Pod marks a VM whose containers belong to services. Service is then the pod's own name, and Jobs names some of them.
	Pod  bool     `json:"pod,omitzero"`
	Jobs []string `json:"jobs,omitzero"`
	// OneOff marks a VM or a container for single commands with the spec of a service.
	OneOff bool `json:"oneOff,omitzero"`
	// TakeOver is NODE:DIRECTORY, if the VM was created with the files of a VM of microvm.nix.
	TakeOver string `json:"takeOver,omitzero"`
	// DeferredCopies is the number of copies that the VM had before a live share or a restore on fewer hosts, or 0.
	DeferredCopies uint32 `json:"deferredCopies,omitzero"`
	// InternalNetworks has the taps and bridges of the VM whose networks exist only inside of its NixOS host, also after their move.
	InternalNetworks []string `json:"internalNetworks,omitzero"`
	// Backup is the id of the backup from before the first deploy that has not succeeded, or "".
	Backup string `json:"backup,omitzero"`
	// Pending is the generation that no deploy has accepted yet, or 0. A user's later change ends that state.
	Pending uint32 `json:"pending,omitzero"`
	// With Pending: the release before this one, and the units that had failed then.
	Prior       Release  `json:"prior,omitzero"`
	FailedUnits []string `json:"failedUnits,omitzero"`
}

// RecordOf returns the record in the annotations of a resource or of an entry of VM.containers, or an empty one.
func RecordOf(annotations map[string]string) Record {
	r := parseRecord(annotations[vmspec.RecordAnnotation])
	own := parseRecord(annotations[vmspec.ContainerAnnotation])
	if !r.Pod || own.Service == "" {
		return r
	}

	own.Release = r.Release
	own.Pending = r.Pending
	own.Order += r.Order
	own.Job = slices.Contains(r.Jobs, own.Service)
	return own
}

func parseRecord(text string) (r Record) {
	if json.Unmarshal([]byte(text), &r) != nil {
		return Record{}
	}
	return r
}

// annotateContainer returns a copy of the user's annotations, with the record of a container at a position in its pod.
// That record belongs to the pod's spec, so it has nothing that changes without the containers.
func (r Record) annotateContainer(position int, own map[string]string) map[string]string {
	text, _ := json.Marshal(Record{Service: r.Service, Replica: r.Replica, OneOff: r.OneOff, Order: position}) // as in annotate
	all := map[string]string{}
	maps.Copy(all, own)
	delete(all, vmspec.RecordAnnotation)
	all[vmspec.ContainerAnnotation] = string(text)
	return all
}

// accepted returns the record without its pending state.
func (r Record) accepted() Record {
	r.Pending = 0
	r.Prior = Release{}
	r.FailedUnits = nil
	return r
}

// annotate returns a copy of the user's annotations, with the record.
func (r Record) annotate(own map[string]string) map[string]string {
	text, _ := json.Marshal(r) // all fields have plain types
	all := map[string]string{}
	maps.Copy(all, own)
	all[vmspec.RecordAnnotation] = string(text)
	return all
}

// AfterRestore returns the annotations for a VM that is restored from a backup with the annotations saved. present are
// those of the VM that it replaces, or nil. The generations in a saved record belong to another history, so the VM
// counts as accepted, and no rollback of a deploy changes it.
func AfterRestore(saved, present map[string]string) map[string]string {
	if _, isDeployed := saved[vmspec.RecordAnnotation]; !isDeployed {
		return saved
	}

	record := RecordOf(saved).accepted()
	record.Backup = ""
	newest := record.Release
	if other := RecordOf(present).Release; other.Number > 0 {
		newest = other
	}
	record.Release = Release{Owner: newest.Owner, Number: newest.Number}
	record.DeferredCopies = max(record.DeferredCopies, RecordOf(present).DeferredCopies)
	return record.annotate(saved)
}

// DeferCopies returns the annotations with which later deploys return a VM to a number of copies.
func DeferCopies(annotations map[string]string, copies uint32) map[string]string {
	if _, isDeployed := annotations[vmspec.RecordAnnotation]; !isDeployed {
		return annotations
	}

	record := RecordOf(annotations)
	record.DeferredCopies = max(record.DeferredCopies, copies)
	return record.annotate(annotations)
}

// IsInProject reports whether a deploy of a project has created a VM, or the VM of a container. Another VM may have
// a copy of the annotations.
func IsInProject(vm *blixardv1.VM, project string) bool {
	record := parseRecord(vm.Annotations[vmspec.RecordAnnotation])
	if vm.Project != project || record.Replica <= 0 {
		return false
	}

	numbered := fmt.Sprint(record.Service, "-", record.Replica)
	possibleNames := []string{record.Service, numbered, project + "-" + record.Service, project + "-" + numbered}
	name, _ := bootspec.SplitName(vm.Name)
	return slices.Contains(possibleNames, name)
}

func shouldRun(vm *blixardv1.VM) bool {
	return vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_RUNNING
}

func isStopped(vm *blixardv1.VM) bool {
	return vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_STOPPED
}

func isDeleted(vm *blixardv1.VM) bool {
	return vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_DELETED
}

func isRunning(vm *blixardv1.VM) bool {
	return vm.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING
}

func hasFailed(vm *blixardv1.VM) bool {
	return vm.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED
}

// isUp reports whether a VM runs, and has passed all its checks.
func isUp(vm *blixardv1.VM) bool {
	boot := vm.GetStatus().GetBoot()
	hasBooted := boot == nil || (boot.State == blixardv1.BootState_BOOT_STATE_BOOTED && len(boot.MissingAddresses) == 0)
	return isRunning(vm) && hasBooted && isServing(vm)
}

// isServing reports whether a VM is healthy and gets the requests of its service, as far as it has a check and a service.
func isServing(vm *blixardv1.VM) bool {
	status := vm.Status
	if hasHealthCheck(status) && status.Health != blixardv1.HealthState_HEALTH_STATE_HEALTHY {
		return false
	}
	return vm.Spec.Service == "" || status.InService
}

func hasHealthCheck(status *blixardv1.VMStatus) bool {
	return status.Health != blixardv1.HealthState_HEALTH_STATE_UNSPECIFIED
}

// isDown reports whether a VM that should run is not up, and has not ended by itself without a failure.
func isDown(vm *blixardv1.VM) bool { return shouldRun(vm) && !isUp(vm) && !hasCompleted(vm) }

// hasCompleted reports whether a VM has ended by itself without a failure, and its restart policy doesn't restart it.
func hasCompleted(vm *blixardv1.VM) bool { return vm.GetStatus().GetFinished() && !hasFailed(vm) }

// isNix reports whether the host builds a spec.
func isNix(spec *blixardv1.VMSpec) bool { return spec.GetFlake() != nil || spec.GetNixos() != nil }

// ImagesOf returns the container image of a written spec, or those of a pod.
func ImagesOf(spec *blixardv1.VMSpec) (images []*blixardv1.ContainerImage) {
	for _, container := range bootspec.Containers(spec) {
		if image := container.Spec.GetImage(); image != nil {
			images = append(images, image)
		}
	}
	return images
}

// RunsImages reports whether a written spec has a container image or a pod.
func RunsImages(spec *blixardv1.VMSpec) bool { return len(ImagesOf(spec)) > 0 }

// flatten returns the mounts and interfaces of all containers of a spec, which may be nil. The entries are not copies.
func flatten(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	all := &blixardv1.VMSpec{}
	for _, container := range bootspec.Containers(spec) {
		all.Volumes = append(all.Volumes, container.Spec.GetVolumes()...)
		all.Shares = append(all.Shares, container.Spec.GetShares()...)
		all.Secrets = append(all.Secrets, container.Spec.GetSecrets()...)
		all.Interfaces = append(all.Interfaces, container.Spec.GetInterfaces()...)
	}
	return all
}

// hasOwnData reports whether the deletion of a VM would delete more than the writable layer of a container image.
func hasOwnData(spec *blixardv1.VMSpec) bool {
	if vmspec.WritesOnlyScratch(spec) {
		return false
	}
	if flake := spec.GetFlake(); flake != nil && !flake.GetConfig().GetStateless() {
		return true
	}
	return hasWritable(spec.GetNixos().GetDisks()) || hasWritable(spec.GetBoot().GetDisks())
}

func writesDisks(spec *blixardv1.VMSpec) bool {
	return hasOwnData(spec) || hasWritable(flatten(spec).Volumes)
}

// writesData reports whether a guest can change data that a rollback would not restore.
func writesData(spec *blixardv1.VMSpec) bool {
	return writesDisks(spec) || len(spec.GetDevices()) > 0 || hasWritable(flatten(spec).Shares)
}

func hasWritable[T interface{ GetReadOnly() bool }](list []T) bool {
	return slices.ContainsFunc(list, func(x T) bool { return !x.GetReadOnly() })
}

func mounts(spec *blixardv1.VMSpec, volume string) bool {
	return slices.ContainsFunc(flatten(spec).Volumes, func(m *blixardv1.VolumeMount) bool { return m.Volume == volume })
}

func writes(spec *blixardv1.VMSpec, volume string) bool {
	return slices.ContainsFunc(flatten(spec).Volumes, func(m *blixardv1.VolumeMount) bool { return m.Volume == volume && !m.ReadOnly })
}

// find returns the first element for which f is true, or the zero value.
func find[T any](list []T, f func(T) bool) (found T) {
	if i := slices.IndexFunc(list, f); i >= 0 {
		return list[i]
	}
	return found
}

func named[T interface{ GetName() string }](list []T, name string) T {
	return find(list, func(x T) bool { return x.GetName() == name })
}

// filter returns a new list with the elements for which keep is true.
func filter[T any](list []T, keep func(T) bool) []T {
	return reject(list, func(x T) bool { return !keep(x) })
}

// reject returns a new list without the elements for which drop is true.
func reject[T any](list []T, drop func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), drop)
}
