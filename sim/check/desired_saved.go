package check

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world/newest"
)

// ReturnsAsSaved is the promise of docs/spec/pods.md#requests-and-updates and docs/spec/projects.md about saved VMs and volumes.
const ReturnsAsSaved = "what is restored is as it was saved"

// checkSaved compares the results of a restore, a snapshot or a clone with their sources. cmd is the accepted request, or nil.
func checkSaved(w *env, cmd *logv1.Command) {
	require := func(holds bool, saved, now proto.Message) {
		if !holds {
			w.FailRun(ReturnsAsSaved, "index %d: %s\nsource: %v\nresult: %v", w.Newest.Index, client.OpName(cmd), saved, now)
		}
	}

	for _, saved := range cmd.GetRestoreBackup().GetVms() {
		vm := w.Newest.VMs[saved.Name]
		require(haveSameRuns(saved.DesiredContainers, vm.GetDesiredContainers()), saved, vm)
		require(isOneOf(saved.Project, "", vm.GetProject()), saved, vm)
		require(maps.Equal(saved.Tags.GetLabels(), vm.GetTags().GetLabels()), saved, vm)
		require(isOneOf(saved.Uid, "", vm.GetUid()), saved, vm)
	}
	for _, saved := range cmd.GetRestoreBackup().GetVolumes() {
		volume := w.Newest.Volumes[saved.Name]
		require(isOneOf(saved.Project, "", volume.GetProject()), saved, volume)
		require(maps.Equal(saved.Tags.GetLabels(), volume.GetTags().GetLabels()), saved, volume)
		require(volume.GetSpec().GetBackup() == saved.Spec.GetBackup(), saved, volume)
	}

	for _, change := range w.Newest.ChangedSnapshots {
		if vm := w.before.VM(change.New.GetVm()); change.Old == nil && vm != nil {
			require(haveSameRuns(vm.DesiredContainers, change.New.DesiredContainers), vm, change.New)
		}
	}
	for _, change := range w.Newest.ChangedVMs {
		if snapshot := w.before.Snapshot(cmd.GetCloneSnapshot().GetName()); change.Old == nil && snapshot != nil {
			clone := w.Newest.VMs[change.Name]
			require(haveSameRuns(snapshot.DesiredContainers, clone.GetDesiredContainers()), snapshot, clone)
		}
	}
}

// haveSameRuns reports whether "each container is stopped or finished as it was".
func haveSameRuns(saved, now []*logv1.DesiredContainer) bool {
	return slices.EqualFunc(saved, now, func(a, b *logv1.DesiredContainer) bool {
		if a.Stopped != b.Stopped || newest.IsFinished(a) != newest.IsFinished(b) {
			return false
		}
		return !newest.IsFinished(a) || a.ExitCode == b.ExitCode
	})
}
