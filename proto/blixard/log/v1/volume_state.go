package logv1

// These methods read and set the states of volumes and copies. The readers accept nil. Package core/lifecycle has
// the allowed transitions.

// IsCreated reports whether a host has reported the volume's file, and its deletion has not begun. The file may be lost since.
func (v *ClusterVolume) IsCreated() bool { return v.GetCreated() != nil }

// IsDeleting reports whether the hosts are told to remove the volume.
func (v *ClusterVolume) IsDeleting() bool { return v.GetDeleting() != nil }

// AwaitsContent reports whether the volume is pending, and its host must not create a blank file.
func (v *ClusterVolume) AwaitsContent() bool { return v.GetPending().GetContent() != nil }

// IsStaged reports whether the volume has VOLUME_ROLE_STAGED.
func (v *ClusterVolume) IsStaged() bool { return v.GetRole() == VolumeRole_VOLUME_ROLE_STAGED }

// IsReplaced reports whether the volume has VOLUME_ROLE_REPLACED.
func (v *ClusterVolume) IsReplaced() bool { return v.GetRole() == VolumeRole_VOLUME_ROLE_REPLACED }

// IsNamed reports whether users know the volume by its name. An own disk is a part of its VM, a staged volume has no name
// yet, and a replaced one has released it.
func (v *ClusterVolume) IsNamed() bool { return v.GetOwner() == "" && !v.IsStaged() && !v.IsReplaced() }

// SetBlank makes the volume pending until its host has created an empty file.
func (v *ClusterVolume) SetBlank() { v.setPending(nil) }

// SetWritten makes the volume pending until an upload or the start of a VM has written its file.
func (v *ClusterVolume) SetWritten() { v.setPending(&PendingVolume_Written{Written: true}) }

// SetTakeOver makes the volume pending until its host has copied it from an imported path, or from a directory of microvm.nix.
func (v *ClusterVolume) SetTakeOver(original string) {
	v.setPending(&PendingVolume_TakeOver{TakeOver: original})
}

// SetPopulateFrom makes the volume pending until its host has the data of a backup.
func (v *ClusterVolume) SetPopulateFrom(source *PopulateSource) {
	v.setPending(&PendingVolume_PopulateFrom{PopulateFrom: source})
}

func (v *ClusterVolume) setPending(content isPendingVolume_Content) {
	v.State = &ClusterVolume_Pending{Pending: &PendingVolume{Content: content}}
}

// SetCreated records that the volume has a file.
func (v *ClusterVolume) SetCreated() { v.State = &ClusterVolume_Created{Created: &CreatedVolume{}} }

// IsArriving reports whether a move is filling the copy.
func (c *VolumeCopy) IsArriving() bool { return c.GetArriving() != nil }

// IsOld reports whether a move has left the copy on its source, which keeps it until the target has confirmed the volume.
func (c *VolumeCopy) IsOld() bool { return c.GetOld() != nil }

// IsRemoving reports whether the host is told to remove the copy.
func (c *VolumeCopy) IsRemoving() bool { return c.GetRemoving() != nil }

// NeverArrived reports whether the copy is arriving, or was so until its removal began.
func (c *VolumeCopy) NeverArrived() bool { return c.IsArriving() || c.GetRemoving().GetWasArriving() }

// SetRemoving tells the host to move the copy to its trash.
func (c *VolumeCopy) SetRemoving(deletion *Deletion) {
	c.State = &VolumeCopy_Removing{Removing: &RemovingCopy{Deletion: deletion, WasArriving: c.NeverArrived()}}
}

// IsCreated reports whether the host has created the mirror. If it disappears, it is not created again.
func (m *Mirror) IsCreated() bool { return m.GetState() >= MirrorState_MIRROR_STATE_OUT_OF_SYNC }

// IsInSync reports whether the mirror has each write that a guest was told is durable.
func (m *Mirror) IsInSync() bool { return m.GetState() == MirrorState_MIRROR_STATE_IN_SYNC }
