package resource

import (
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Volume converts a volume of a state.
func Volume(view *cluster.State, v *logv1.ClusterVolume) *blixardv1.Volume {
	st := v.GetStatus()
	out := &blixardv1.Volume{
		Name:        v.Name,
		Uid:         v.Uid,
		Labels:      v.GetTags().GetLabels(),
		Annotations: v.GetTags().GetAnnotations(),
		Project:     v.GetProject(),
		Revision:    v.Revision,
		CreateTime:  v.CreateTime,
		Unnamed:     isUnnamed(v.Uid),
		Spec: &blixardv1.VolumeSpec{
			SizeBytes: v.GetSpec().GetSizeMib() * mib,
			Format:    blixardv1.VolumeFormat(v.GetSpec().GetFormat()),
			Copies:    max(v.GetSpec().GetCopyCount(), 1),
			Backup:    v.GetSpec().GetBackup(),
		},
		Status: &blixardv1.VolumeStatus{
			Phase:       blixardv1.VolumePhase(st.GetPhase()),
			Message:     text.Sentence(st.GetMessage()),
			Node:        v.Node,
			SizeBytes:   st.GetSizeMib() * mib,
			Replication: Replication(view, v),
		},
	}

	for vm, readOnly := range view.VolumeUses(v.Uid) {
		out.Status.Users = append(out.Status.Users, &blixardv1.VolumeUser{Vm: vm.Name, ReadOnly: readOnly})
	}
	return out
}

// isUnnamed reports whether a volume was created for a path of a container image. Only the uid of such a
// volume is that of its VM with numbers.
func isUnnamed(volumeUID string) bool {
	_, number, _ := strings.Cut(volumeUID, ".")
	return number != "" && strings.Trim(number, "0123456789-.") == ""
}
