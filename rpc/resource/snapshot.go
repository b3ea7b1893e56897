package resource

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Snapshot converts a snapshot.
func Snapshot(snapshot *logv1.VMSnapshot) *blixardv1.Snapshot {
	out := &blixardv1.Snapshot{
		Name:        snapshot.Name,
		Uid:         snapshot.Uid,
		Labels:      snapshot.GetTags().GetLabels(),
		Annotations: snapshot.GetTags().GetAnnotations(),
		Project:     snapshot.GetProject(),
		Revision:    snapshot.Revision,
		CreateTime:  snapshot.CreateTime,
		Spec:        &blixardv1.SnapshotSpec{Vm: snapshot.Vm, VmUid: snapshot.VmUid, VmSpec: Spec(snapshot.Spec)},
		Status: &blixardv1.SnapshotStatus{
			Phase:      blixardv1.SnapshotPhase(snapshot.State),
			Message:    text.Sentence(snapshot.Message),
			Node:       snapshot.Node,
			Hypervisor: snapshot.Hypervisor,
			SizeBytes:  snapshot.GetImage().GetSizeBytes(),
		},
	}

	if image := snapshot.Image; image != nil {
		out.Status.Pause = durationFromMs(image.PausedMs)
		out.Status.HypervisorVersion = image.Version
		out.Status.Machine = image.Machine
		out.Status.Digest = image.Sha256
	}
	if why := snapshot.GetImage().GetWhyNoMemory(); why != "" {
		out.Status.DisksOnly = true
		if out.Status.Message == "" {
			out.Status.Message = text.Sentence(text.SnapshotHasOnlyDisks.With(why))
		}
	}
	return out
}
