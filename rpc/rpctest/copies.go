package rpctest

import (
	"fmt"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ReportVolumes reports that a host has reconciled its volumes, except for the volumes that only a start creates.
// The host's replication sessions open, drop retiring copies, and bring the others to percent. At 100, they are in sync.
// A verification also ends at 100. It finds the extents in World.Rot, unless it repairs them.
func (w *World) ReportVolumes(id uint64, percent uint32) {
	w.Lock()
	defer w.Unlock()

	host := w.State.Node(id).Host
	revision, desiredVolumes := w.State.DesiredVolumes(id)
	inventory := &logv1.VolumeInventory{Revision: revision, Sequence: host.VolumeSequence + 1}
	for _, desired := range desiredVolumes {
		report, exists := w.reportVolume(id, desired, percent)
		if exists {
			inventory.Volumes = append(inventory.Volumes, report)
		}
	}

	if delta := w.State.UnrecordedVolumes(id, inventory); delta != nil {
		op := &logv1.HostReportOp{NodeId: id, BootId: host.BootId, Epoch: host.Epoch, Volumes: delta}
		w.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: op}})
	}
}

// reportVolume returns the report of a host that has reconciled one volume, and whether the host has the volume then.
func (w *World) reportVolume(hostID uint64, desired *logv1.DesiredVolume, percent uint32) (report *logv1.VolumeReport, exists bool) {
	report = &logv1.VolumeReport{
		Uid:     desired.Uid,
		Name:    desired.Name,
		Format:  desired.Format,
		SizeMib: desired.SizeMib,
		CopyId:  desired.CopyId,
		Label:   &logv1.CopyLabel{LastWriteEpoch: desired.Epoch, InSyncCopies: desired.InSyncCopies},
	}
	if desired.Replication != nil {
		report.Replication = &logv1.ReplicationReport{Key: fmt.Appendf(nil, "%32d", hostID)} // any 32 bytes of this host
	}

	// A guest that was started before its disk got copies writes the file without a replication session.
	owner := w.State.VMByUID(desired.Owner)
	awaitsSpec := owner != nil && owner.Status.GetSpecGeneration() != owner.SpecGeneration
	writesDirectly := awaitsSpec && desired.Replication.GetSessionKey() == nil
	if desired.Replication.GetWriter() && !writesDirectly {
		w.reportReplicationSession(report.Replication, desired.Replication, percent)
	}

	isWriter := desired.Replication == nil || desired.Replication.Writer
	awaitsStart := awaitsSpec && isWriter && !desired.Created
	return report, !desired.Remove && !awaitsStart
}

// heldPercent is the progress of a verification while World.HoldsVerifications is set.
const heldPercent = 42

// reportReplicationSession adds the work of a writer's replication session to its report. A report has only one change, so that of a later
// mirror replaces that of an earlier one.
func (w *World) reportReplicationSession(report *logv1.ReplicationReport, desired *logv1.DesiredReplication, percent uint32) {
	propose := func(kind logv1.InSyncChangeKind) *logv1.InSyncChange {
		report.Change = &logv1.InSyncChange{Kind: kind, Version: desired.Version, SessionKey: report.Key}
		return report.Change
	}
	if !slices.Equal(desired.SessionKey, report.Key) {
		propose(logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN)
		return
	}

	for _, mirror := range desired.Peers {
		isVerifying := mirror.Verification != nil
		switch {
		case isVerifying && w.IsDropping.Load():
			propose(logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP).Ref = mirror.Ref
		case isVerifying && w.HoldsVerifications.Load():
			report.Progress = append(report.Progress, &logv1.CopyProgress{Ref: mirror.Ref, Percent: heldPercent})
		case isVerifying && percent == 100:
			repairs := mirror.Verification.Resolution != logv1.Resolution_RESOLUTION_UNSPECIFIED
			if repairs {
				w.Rot = nil
			}
			verified := propose(logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED)
			verified.Ref = mirror.Ref
			verified.Verification = mirror.Verification.Id
			verified.Differences = w.Rot
			return
		case isVerifying:
			report.Progress = append(report.Progress, &logv1.CopyProgress{Ref: mirror.Ref, Percent: percent})

		case mirror.InSync && mirror.Retiring:
			propose(logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP).Ref = mirror.Ref
		case mirror.InSync || mirror.Retiring: // nothing is left to copy
		case percent == 100:
			propose(logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD).Ref = mirror.Ref
		default:
			report.Progress = append(report.Progress, &logv1.CopyProgress{Ref: mirror.Ref, Percent: percent})
		}
	}
}

// ReportVMs reports that a host runs its VMs. A VM gets its newest spec when it starts or restarts.
func (w *World) ReportVMs(id uint64) {
	w.Lock()
	defer w.Unlock()

	host := w.State.Node(id).Host
	op := &logv1.HostReportOp{NodeId: id, BootId: host.BootId, Epoch: host.Epoch}
	w.State.Placed(id, func(vm *logv1.VM) bool {
		observed := w.ObserveRunning(vm)
		isChange := observed.Attempt != vm.Status.GetAttempt() || observed.AssignmentRevision != vm.Status.GetAssignmentRevision()
		if isChange {
			op.Observations = append(op.Observations, observed)
		}
		return true
	})

	if len(op.Observations) > 0 {
		w.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: op}})
	}
}

// ObserveRunning returns what the host of a VM reports once the VM runs as it is assigned.
func (w *World) ObserveRunning(vm *logv1.VM) *logv1.Observation {
	observed := &logv1.Observation{
		Uid:                vm.Uid,
		Incarnation:        vm.Placement.Incarnation,
		Sequence:           w.index,
		Phase:              logv1.Phase_PHASE_RUNNING,
		Lease:              vm.Placement.TargetLease,
		LeaseMs:            vm.Placement.TargetLeaseMs,
		AssignmentRevision: vm.AssignmentRevision,
		Attempt:            vm.Status.GetAttempt(),
		SpecGeneration:     vm.Status.GetSpecGeneration(),
		BuiltGeneration:    vm.SpecGeneration,
	}

	mustStart := vm.Status.GetPhase() != logv1.Phase_PHASE_RUNNING
	mustRestart := observed.Attempt <= vm.RestartMark.GetAttempt()
	if mustStart || mustRestart {
		observed.Attempt++
		observed.SpecGeneration = vm.SpecGeneration
	}

	for _, desired := range vm.DesiredContainers {
		status := &logv1.ContainerStatus{Name: desired.Name, Phase: logv1.Phase_PHASE_RUNNING, Attempt: desired.RunGeneration, RunGeneration: desired.RunGeneration}
		if desired.Stopped {
			status.Phase = logv1.Phase_PHASE_STOPPED
		}
		observed.Containers = append(observed.Containers, status)
	}
	return observed
}

// SilenceHost makes a host suspect, and does not end its leases.
func (w *World) SilenceHost(id uint64) {
	w.Lock()
	defer w.Unlock()
	op := &logv1.SuspectOp{NodeId: id, Epoch: w.State.Node(id).Host.Epoch, Suspect: true}
	w.Apply(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: op}})
}

// AnnounceKernel records that each node has a file, and returns the file.
func (w *World) AnnounceKernel() *blixardv1.ImageRef {
	w.Lock()
	defer w.Unlock()

	content := []byte("kernel")
	ref := &blixardv1.ImageRef{Digest: DigestOf(content), SizeBytes: uint64(len(content))}
	for _, node := range slices.Collect(w.State.Nodes) {
		op := &logv1.AnnounceArtifactOp{Digest: ref.Digest, Size: ref.SizeBytes, NodeId: node.Id}
		w.Apply(&logv1.Command{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: op}})
	}
	return ref
}
