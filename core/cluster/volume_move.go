package cluster

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A volume goes live with the VM that writes it, if no other VM has it. Its record
// says which host has it, and what other hosts have of it:
//
//	             source              target              source, target take its room
//	begin        the volume          arriving copy       both
//	  │ Switch   left-behind copy    the volume          both
//	  │            until the target has said that it has it: then it is to be
//	  ▼            removed, and is dropped when the source has said that it is gone
//	  abandoned  the volume          copy to be removed, as long as it is none
//
// So at every moment the host with the record has all of it, and a copy goes only by an
// order that names it: by the migration that brought it. Copies are no instances. They
// stay on a host that is fenced, and go with one that is lost for good.

// arriving says that a volume is on its way to another host.
func arriving(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(v.GetCopies(), func(c *logv1.VolumeCopy) bool { return c.Arriving && !c.Removing })
}

// copyOn is what a host has of a volume that is on another; nil: nothing.
func copyOn(v *logv1.ClusterVolume, node uint64) *logv1.VolumeCopy {
	for _, c := range v.GetCopies() {
		if c.NodeId == node {
			return c
		}
	}
	return nil
}

// CopiesOn calls f for everything that a host has of volumes that are on others, until
// f returns false. f must not change them.
func (s *State) CopiesOn(node uint64, f func(*logv1.ClusterVolume, *logv1.VolumeCopy) bool) {
	prefix := be(node)
	s.idx.VolumeCopies.Ascend(prefix, func(k, name string) bool {
		v := s.Volume(name)
		return strings.HasPrefix(k, prefix) && f(v, copyOn(v, node))
	})
}

func (s *State) copiesOf(node uint64) (list []*logv1.ClusterVolume) {
	s.CopiesOn(node, func(v *logv1.ClusterVolume, _ *logv1.VolumeCopy) bool {
		list = append(list, v)
		return true
	})
	return list
}

func copyOrder(v *logv1.ClusterVolume, c *logv1.VolumeCopy) *logv1.VolumeOrder {
	return &logv1.VolumeOrder{
		Uid: v.Uid, Name: v.Name, Format: v.Spec.Format, SizeMib: c.SizeMib, Remove: c.Removing, Copy: c.Copy, Arriving: c.Arriving,
	}
}

// changeCopies gives a volume, the caller's own copy, its copies as f makes them: f may
// change one, which is the volume's own then, and says that it has.
func changeCopies(e *entry, v *logv1.ClusterVolume, f func(c *logv1.VolumeCopy) bool) (some bool) {
	for _, c := range v.Copies {
		if f(c) {
			c.OrderRevision, some = e.index, true
		}
	}
	return some
}

// removeCopies has all copies of a volume removed, the caller's own copy.
func removeCopies(e *entry, v *logv1.ClusterVolume) {
	changeCopies(e, v, func(c *logv1.VolumeCopy) bool {
		was := c.Removing
		c.Removing = true
		return !was
	})
}

// dropCopy forgets what a host had of a volume, and the volume, if that was the last
// of one that is being deleted. The host's node is the caller's own copy; nil: it is no
// host any more.
func (s *State) dropCopy(e *entry, v *logv1.ClusterVolume, host *logv1.Node, id uint64) {
	v = clone(v)
	if host != nil {
		s.holdDisk(host, -int64(copyOn(v, id).SizeMib))
	}
	v.Copies = slices.DeleteFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return c.NodeId == id })
	s.freed()
	if v.Deleting && v.NodeId == 0 && len(v.Copies) == 0 {
		s.forgetVolume(e, v)
		return
	}
	s.put(volumeKey(v.Name), v)
}

// older says that what a host said was said before it knew that a volume has come to
// it.
func older(v *logv1.ClusterVolume, revision uint64) bool {
	return v.Copy != 0 && revision < v.OrderRevision
}

// copyGone says that a host, which has this of a volume, has no more what is to be
// removed there. What it was to have on its way and has as a volume stays, as one that
// the cluster does not know: it was restored from a backup of before it came.
func copyGone(c *logv1.VolumeCopy, r *logv1.VolumeReport) bool {
	return c.Removing && (r.Absent || r.Copy != c.Copy || c.Arriving && !r.Arriving)
}

// settles says that what a volume's host has of it lets go of what was left behind.
func settles(v *logv1.ClusterVolume, r *logv1.VolumeReport) bool {
	return !r.Absent && !r.Arriving && r.Copy == v.Copy && slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return !c.Arriving && !c.Removing })
}

// cameSince says that a volume has come to its host since the backup from which the
// cluster was restored, by a migration that nobody knows.
func cameSince(v *logv1.ClusterVolume, r *logv1.VolumeReport) bool {
	return !r.Absent && !r.Arriving && r.Copy != v.Copy
}

// volumeThere takes what its host has of a volume, the caller's own copy.
func (s *State) volumeThere(e *entry, v *logv1.ClusterVolume, r *logv1.VolumeReport) {
	switch {
	case cameSince(v, r):
		v.Copy, v.OrderRevision = r.Copy, e.index
	case settles(v, r):
		changeCopies(e, v, func(c *logv1.VolumeCopy) bool {
			left := !c.Arriving && !c.Removing
			c.Removing = c.Removing || left
			return left
		})
	}
}

// volumesStay says why a VM's volumes cannot go with it, wherever to.
func (s *State) volumesStay(vm *logv1.VM) (why, advice string) {
	for _, h := range vm.Volumes {
		if h.Leaving {
			return text.MayUseVolume.With(h.Volume), text.RestartFirst.With(vm.Name)
		}
	}
	for _, m := range vm.Spec.GetVolumes() {
		v := s.Volume(m.Volume)
		switch {
		case v == nil:
			return text.VolumeGone.With(m.Volume), ""
		case m.ReadOnly:
			return text.ReadOnlyVolumeStays.With(v.Name, v.Node), text.OnlyWrittenVolumesMove.With()
		case s.inTheWay(v, vm.Uid, false) != "":
			return text.VolumeShared.With(s.inTheWay(v, vm.Uid, false), v.Name), text.OnlyOwnVolumesMove.With()
		case v.Deleting:
			return text.ItsVolumeDeleting.With(v.Name), ""
		case v.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY:
			return text.ItsVolumeNotReady.With(v.Name, v.Status.GetMessage()), text.SeeVolume.With(v.Name)
		case v.Status.SizeMib != v.Spec.SizeMib:
			return text.ItsVolumeGrowing.With(v.Name), text.RestartFirst.With(vm.Name)
		case arriving(v):
			return text.ItsVolumeMoving.With(v.Name), text.WaitUntilEnded.With()
		}
	}
	return "", ""
}

// volumesSize is the room that a VM's volumes take, wherever they are.
func (s *State) volumesSize(vm *logv1.VM) (mib uint64) {
	for _, m := range vm.Spec.GetVolumes() {
		mib += s.Volume(m.Volume).GetSpec().GetSizeMib()
	}
	return mib
}

// hasSome says that a host has something of one of a VM's volumes already; "" if not.
func (s *State) hasSome(vm *logv1.VM, n *logv1.Node) string {
	for _, m := range vm.Spec.GetVolumes() {
		v := s.Volume(m.Volume)
		if copyOn(v, n.Id) != nil {
			return text.HasOldCopy.With(m.Volume)
		}
		if slices.ContainsFunc(n.GetHost().GetOrphanVolumes(), func(r *logv1.VolumeReport) bool { return r.Uid == v.GetUid() }) {
			return text.HasUnknownVolume.With(m.Volume, v.GetUid())
		}
	}
	return ""
}

// sendVolumes begins to have a VM's volumes come to the target of its move, the
// caller's own copy of a node.
func (s *State) sendVolumes(e *entry, vm *logv1.VM, target *logv1.Node) {
	for _, m := range vm.Spec.GetVolumes() {
		v := clone(s.Volume(m.Volume))
		v.Copies = append(v.Copies, &logv1.VolumeCopy{NodeId: target.Id, Copy: e.index, Arriving: true, SizeMib: v.Spec.SizeMib, OrderRevision: e.index})
		s.holdDisk(target, int64(v.Spec.SizeMib))
		s.put(volumeKey(v.Name), v)
	}
}

// moved calls f for a VM's volumes that are on their way by its move, each a copy of
// its own that is stored then.
func (s *State) moved(vm *logv1.VM, f func(*logv1.ClusterVolume, *logv1.VolumeCopy)) {
	m := vm.Migration
	for _, h := range vm.Volumes {
		v := clone(s.VolumeByUID(h.Uid))
		for _, c := range v.GetCopies() {
			if c.Arriving && !c.Removing && c.Copy == m.Id {
				f(v, c)
				s.put(volumeKey(v.Name), v)
				break
			}
		}
	}
}

// abandonVolumes has what has come of a VM's volumes removed: its move has ended.
func (s *State) abandonVolumes(e *entry, vm *logv1.VM) {
	s.moved(vm, func(_ *logv1.ClusterVolume, c *logv1.VolumeCopy) { c.Removing, c.OrderRevision = true, e.index })
}

// switchVolumes has a VM's volumes be where it may run from now on. What each host has
// takes its room as before.
func (s *State) switchVolumes(e *entry, vm *logv1.VM, to *logv1.Node) {
	s.moved(vm, func(v *logv1.ClusterVolume, c *logv1.VolumeCopy) {
		from := v.Node
		v.NodeId, c.NodeId, v.Node = c.NodeId, v.NodeId, to.Name
		v.Copy, c.Copy, c.Arriving = c.Copy, v.Copy, false
		v.OrderRevision, c.OrderRevision = e.index, e.index
		v.Status.Message = text.VolumeArriving.With(from, to.Name)
		c.Removing = false
		s.event(e, "VolumeMoved", "", to.Name, text.VolumeMoved.With(v.Name, from, vm.Name))
	})
}
