package check

import (
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// checkRestoredDesiredState compares the first records of a restored cluster with those from which its backup was written.
func checkRestoredDesiredState(w *world.World, saved, restored newest.Records) {
	for _, key := range saved.Keys() {
		want := desiredStateOf(saved.Get(key))
		got := desiredStateOf(restored.Get(key))
		if want != nil && !proto.Equal(want, got) && !w.Excuses(exemption.RestoreEndsWork, endsWithRestore(saved, key)) {
			w.FailRun(RestoresDesiredState, "the backup has %q with %v, and the restored cluster %v", key, want, got)
		}

		if vm, isVM := restored.Get(key).(*logv1.VM); isVM && isTrialInterruptedByRestore(vm) {
			w.FailRun(DropsUntried, "%s keeps an untried kernel after the restore", vm.Name)
		}
	}
}

// desiredStateOf returns the part of a record that a restore must keep, or nil (docs/spec/backup.md).
func desiredStateOf(record proto.Message) proto.Message {
	switch r := record.(type) {
	case *logv1.VM:
		if isDeletedByRestore(r) {
			return nil
		}
		return &logv1.VM{
			Uid:         r.Uid,
			Spec:        withKernelAfterRestore(r.Spec, r),
			WrittenSpec: withKernelAfterRestore(r.WrittenSpec, r),
			Run:         r.Run,
			Paused:      r.Paused,
			Pins:        r.Pins,
			Tags:        r.Tags,
			Attachments: r.Attachments,
		}
	case *logv1.Node:
		if r.Host == nil || r.Lost { // a lost node has only waited for its VMs
			return nil
		}
		drain := &logv1.Drain{Parallel: r.Drain.GetParallel(), LiveOnly: r.Drain.GetLiveOnly()}
		return &logv1.Node{Id: r.Id, Key: r.Key, Cordoned: r.Cordoned, Tags: r.Tags, Drain: drain}
	case *logv1.ClusterVolume:
		desired := &logv1.ClusterVolume{Spec: r.Spec, Owner: r.Owner, Tags: r.Tags}
		if r.IsDeleting() {
			desired.State = r.State
		}
		return desired
	case *logv1.VMSnapshot:
		return &logv1.VMSnapshot{Uid: r.Uid, VmUid: r.VmUid, Spec: r.Spec, NodeId: r.NodeId, Tags: r.Tags}
	case *logv1.ArtifactRecord:
		return &logv1.ArtifactRecord{Name: r.Name, Size: r.Size, Container: r.Container, Tags: r.Tags}
	case *logv1.FloatingAddress:
		return &logv1.FloatingAddress{Uid: r.Uid}
	case *logv1.Meta:
		return &logv1.Meta{ClusterId: r.ClusterId, Settings: r.Settings, Pins: r.Pins}
	case *logv1.ClusterNetwork, *logv1.Secret, *logv1.History, *logv1.HostKey, *logv1.GuestKernels,
		*logv1.BackupConfig, *logv1.ExpectedBackup, *logv1.AlertWebhook:
		return r
	}
	return nil
}

// withKernelAfterRestore returns a spec of a VM with the kernel for its next start. A restore interrupts the trial of a new kernel.
func withKernelAfterRestore(spec *blixardv1.VMSpec, vm *logv1.VM) *blixardv1.VMSpec {
	kernel := bootspec.KernelOf(spec.GetBoot())
	if isTrialInterruptedByRestore(vm) {
		kernel = vm.FallbackKernel
	}
	return vmspec.WithKernelOf(spec, vmspec.KernelImage(kernel))
}

func isTrialInterruptedByRestore(vm *logv1.VM) bool {
	return vm.GetFallbackKernel() != nil && vm.Run && !vm.Restore.GetClone()
}

// endsWithRestore reports whether a record has only waited for the end of a VM, a session or a lost host.
// A restore does not wait for those.
func endsWithRestore(saved newest.Records, key string) bool {
	switch r := saved.Get(key).(type) {
	case *logv1.ClusterVolume:
		if r.IsDeleting() { // the volume may have waited for a lost host
			return newest.Any(saved, (*logv1.Node).GetLost)
		}
		return r.IsReplaced() || goesWithDeletedVM(saved, r) || isSessionItem(saved, r.Uid)
	case *logv1.VMSnapshot:
		return saved.Node(r.NodeId).GetLost()
	case *logv1.History, *logv1.HostKey:
		_, name, _ := strings.Cut(key, "/")
		return isDeletedByRestore(saved.VM(name))
	}
	return false
}

// isDeletedByRestore reports whether a saved VM, which may be nil, was being deleted, or is a temporary one-off that the restore ends.
func isDeletedByRestore(vm *logv1.VM) bool {
	isUnderWay := vm.GetRun() && vm.FinishedRun != vm.RunGeneration
	return vm.GetDeleting() || (isUnderWay && vm.Spec.OneOff && vm.Spec.DeleteAfterEnd)
}

// goesWithDeletedVM reports whether a volume is deleted together with a VM that is being deleted.
func goesWithDeletedVM(saved newest.Records, volume *logv1.ClusterVolume) bool {
	return newest.Any(saved, func(vm *logv1.VM) bool {
		if !isDeletedByRestore(vm) {
			return false
		}
		takesVolumes := vm.DeleteVolumes || vm.Spec.DeleteAfterEnd
		return volume.Owner == vm.Uid || (takesVolumes && newest.Holds(vm, volume))
	})
}
