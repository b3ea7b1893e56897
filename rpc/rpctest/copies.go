package rpctest

import (
	"fmt"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ReportVolumes reports that a host has carried out its orders, except for the volumes that only a start creates.
// The host's sessions open, drop retiring copies, and bring the others to percent. At 100, they are in sync.
// A verification also ends at 100. It finds the extents in World.Rot, unless it repairs them.
func (w *World) ReportVolumes(id uint64, percent uint32) {
	w.Lock()
	defer w.Unlock()
	host := w.State.Node(id).Host
	revision, orders := w.State.VolumeOrders(id)
	inventory := &logv1.VolumeInventory{Revision: revision, Sequence: host.VolumeSequence + 1}
	for _, o := range orders {
		r := &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Format: o.Format, SizeMib: o.SizeMib, Copy: o.Copy}
		r.Label = &logv1.CopyLabel{Wrote: o.Epoch, Members: o.Members}
		if o.Replication != nil {
			r.Replication = &logv1.ReplicationReport{Key: fmt.Appendf(nil, "%32d", id)}
		}

		// A guest that was started before its disk got copies writes the file without a session.
		owner := w.State.VMByUID(o.Owner)
		awaitsSpec := owner != nil && owner.Status.GetSpecGeneration() != owner.SpecGeneration
		writesDirectly := awaitsSpec && o.Replication.GetSessionKey() == nil
		if o.Replication.GetWriter() && !writesDirectly {
			w.reportSession(r.Replication, o.Replication, percent)
		}

		isWriter := o.Replication == nil || o.Replication.Writer
		awaitsStart := awaitsSpec && isWriter && !o.Made
		if !o.Remove && !awaitsStart {
			inventory.Volumes = append(inventory.Volumes, r)
		}
	}
	if news := w.State.UnrecordedVolumes(id, inventory); news != nil {
		op := &logv1.HostReportOp{NodeId: id, BootId: host.BootId, Epoch: host.Epoch, Volumes: news}
		w.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: op}})
	}
}

func (w *World) reportSession(r *logv1.ReplicationReport, o *logv1.ReplicationOrder, percent uint32) {
	change := &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN, Version: o.Version, SessionKey: r.Key}
	if !slices.Equal(o.SessionKey, r.Key) {
		r.Change = change
		return
	}
	for _, p := range o.Peers {
		switch {
		case p.Verification != nil && w.IsDropping.Load():
			r.Change = &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP, Version: o.Version, SessionKey: r.Key, Id: p.Id}
		case p.Verification != nil && w.HoldsVerifications.Load():
			r.Progress = append(r.Progress, &logv1.CopyProgress{Id: p.Id, Percent: 42})
		case p.Verification != nil && percent == 100:
			r.Change = &logv1.InSyncChange{
				Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED, Version: o.Version, SessionKey: r.Key, Id: p.Id, Verification: p.Verification.Id,
			}
			if p.Verification.Resolution != logv1.Resolution_RESOLUTION_UNSPECIFIED {
				w.Rot = nil
			}
			r.Change.Differences = w.Rot
			return
		case p.Verification != nil:
			r.Progress = append(r.Progress, &logv1.CopyProgress{Id: p.Id, Percent: percent})
		case p.InSync && p.Retiring:
			r.Change = change
			change.Kind = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP
			change.Id = p.Id
		case p.InSync || p.Retiring:
		case percent == 100:
			r.Change = change
			change.Kind = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD
			change.Id = p.Id
		default:
			r.Progress = append(r.Progress, &logv1.CopyProgress{Id: p.Id, Percent: percent})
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
		st := vm.Status
		p := vm.Placement
		o := &logv1.Observation{
			Uid: vm.Uid, Incarnation: p.Incarnation, Sequence: w.index, Phase: logv1.Phase_PHASE_RUNNING, Lease: p.TargetLease, LeaseMs: p.TargetLeaseMs,
			AssignmentRevision: vm.AssignmentRevision, Attempt: st.GetAttempt(), SpecGeneration: st.GetSpecGeneration(), BuiltGeneration: vm.SpecGeneration,
		}
		if st.GetPhase() != o.Phase || o.Attempt <= vm.RestartMark.GetAttempt() {
			o.Attempt = o.Attempt + 1
			o.SpecGeneration = vm.SpecGeneration
		}
		if o.Attempt != st.GetAttempt() || o.AssignmentRevision != st.GetAssignmentRevision() {
			op.Observations = append(op.Observations, o)
		}
		return true
	})
	if len(op.Observations) > 0 {
		w.Apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: op}})
	}
}

// SilenceHost makes a host suspect, and does not end its leases.
func (w *World) SilenceHost(id uint64) {
	w.Lock()
	defer w.Unlock()
	w.Apply(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: &logv1.SuspectOp{NodeId: id, Epoch: w.State.Node(id).Host.Epoch, Suspect: true}}})
}

// AnnounceKernel records that each node has a file, and returns the file.
func (w *World) AnnounceKernel() *blixardv1.ImageRef {
	w.Lock()
	defer w.Unlock()
	ref := &blixardv1.ImageRef{Digest: DigestOf([]byte("kernel")), SizeBytes: 6}
	for _, n := range slices.Collect(w.State.Nodes) {
		w.Apply(&logv1.Command{Op: &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: ref.Digest, Size: ref.SizeBytes, NodeId: n.Id}}})
	}
	return ref
}
