package cluster

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The backup from which a cluster was restored may be out of date: the newest disks of a VM
// may be on another host, or not exist. So each host reports which VMs it has before it gets
// a lease. A VM with data does not start before its disks are found:
//
//   - The newest incarnation that a host reports has the VM's disks. The VM is placed there.
//   - A guest that has left its host in a live migration has newer disks on the target. Those
//     on the source count only when every host has reported.
//   - A disk is missing when all hosts have reported and none has it, or when a move had
//     taken it to another host and a host was removed with --lost before it had reported.
//
// VMs that no other host has wait for a host that does not return, until it is removed with
// --lost.

var (
	notFound  = text.UnreportedSinceRestore.With()
	maybeLost = text.UnreportedAfterLoss.With()
	olderCopy = text.LostAfterLiveMove.With()
)

// startDiskSearch marks the disks of vm as missing, so that it waits until a host reports them.
func startDiskSearch(vm *logv1.VM) {
	if vm.Searching = len(vm.Disks)+len(vm.Volumes) > 0; vm.Searching {
		changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
			d.Missing = notFound
			return d
		})
	}
}

// recordFoundVMs applies a host's list of its VMs after a restore.
func (s *State) recordFoundVMs(e *entry, op *logv1.FoundOp) *logv1.Response {
	n := s.Node(op.NodeId)
	if !n.GetHost().GetUnsearched() {
		return nil
	}
	for _, f := range op.Found {
		if vm := s.VMByUID(f.Uid); vm != nil && !f.Arriving && !vm.Deleting {
			s.foundVM(e, copyVM(vm), n, f)
		}
	}
	n = copyNode(s.Node(op.NodeId))
	n.Host.Unsearched = false
	s.putRecord(nodeKey(n.Id), n)
	s.endSearch(e)
	return nil
}

// foundVM adopts the disks that host n has found, if they are the newest so far. The copy vm is
// modified and stored. The VM has not been started since the restore.
func (s *State) foundVM(e *entry, vm *logv1.VM, n *logv1.Node, f *logv1.FoundVM) {
	if !vm.Searching && !s.meta.Unsettled {
		return
	}
	if len(f.Disks) == 0 && copiesDisks(vm) && vm.Placement.GetNodeId() != n.Id {
		return // the target of a move has only built the VM
	}
	for _, d := range vm.Disks {
		if isNewer(d.WrittenBy, f.Incarnation) {
			return
		}
	}
	if isStandbyOn(vm, n.Id) { // the backup was made before its move had ended
		to := copyNode(n)
		s.releaseStandby(e, vm, to, text.MovedBeforeRestore.With(n.Name))
		s.putRecord(nodeKey(to.Id), to)
		vm = copyVM(s.VM(vm.Name))
	}
	if p := vm.Placement; p != nil && p.NodeId != n.Id {
		from := copyNode(s.Node(p.NodeId))
		p.Leaving = false
		s.putRecord(vmKey(vm.Name), vm)
		s.releasePlacement(e, vm, from, text.NewestDisksOn.With(n.Name))
		s.putRecord(nodeKey(from.Id), from)
		vm = copyVM(s.VM(vm.Name))
		vm.HostLoss = nil
		s.foundVolumes(e, vm, from, n)
	}
	changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		for _, uid := range f.Disks {
			if uid == d.Uid {
				hostLost := d.Missing != "" && d.Missing != notFound // see loseUnsearched and loseDisks
				d.Made, d.Missing, d.NodeId, d.Node, d.WrittenBy = true, "", n.Id, n.Name, f.Incarnation
				if hostLost && f.HandedOver != 0 {
					d.Missing = olderCopy
				}
			}
		}
		return d
	})
	vm.Searching = f.HandedOver != 0
	if vm.Placement != nil { // the VM may be running, so it keeps its incarnation
		vm.Placement.Incarnation = f.Incarnation
		s.putAssignment(e, vm, copyNode(s.Node(n.Id)))
		return
	}
	s.putRecord(vmKey(vm.Name), vm)
	s.retryPending()
}

// foundVolumes records that a VM's writable volumes have moved to the host where it was found. A VM
// never moves without them.
func (s *State) foundVolumes(e *entry, vm *logv1.VM, from, to *logv1.Node) {
	for _, h := range vm.Volumes {
		v := s.VolumeByUID(h.Uid)
		if h.ReadOnly || v == nil || v.NodeId != from.Id {
			continue
		}
		v = clone(v)
		a, b := copyNode(s.Node(from.Id)), copyNode(s.Node(to.Id))
		s.accountDisk(a, -int64(v.Spec.SizeMib))
		s.accountDisk(b, int64(v.Spec.SizeMib))
		v.NodeId, v.Node, v.OrderRevision = to.Id, to.Name, e.index
		s.putRecord(volumeKey(v.Name), v)
		s.putRecord(nodeKey(a.Id), a)
		s.putRecord(nodeKey(b.Id), b)
	}
}

// endSearch ends the search for disks once all hosts have reported. A VM that allows new disks waits
// only for its own host's report, and for the cluster to settle.
func (s *State) endSearch(e *entry) {
	left := false
	s.Nodes(func(n *logv1.Node) bool {
		left = n.GetHost().GetUnsearched()
		return !left
	})
	ends := func(vm *logv1.VM) bool {
		replaces := !waitsForHost(vm) && !s.meta.Unsettled && !s.Node(vm.GetPlacement().GetNodeId()).GetHost().GetUnsearched()
		return vm.Searching && (!left || replaces)
	}
	var list []*logv1.VM
	s.VMs("", func(vm *logv1.VM) bool {
		if ends(vm) {
			list = append(list, vm)
		}
		return true
	})
	for _, vm := range list {
		vm = copyVM(vm)
		vm.Searching = false
		changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
			switch {
			case d.Missing == "":
			case d.Missing == olderCopy && waitsForHost(vm): // a new uid makes the host set the outdated copy aside
				was := d
				d = s.newDisk(e, was.Name)
				d.Made, d.Missing, d.NodeId, d.Node = true, was.Missing, was.NodeId, was.Node
			case !waitsForHost(vm):
				d = s.newDisk(e, d.Name)
				d.NodeId, d.Node = vm.GetPlacement().GetNodeId(), vm.GetPlacement().GetNode()
			case !d.Made: // the disk was never created, or a host would have it
				d.Missing = ""
			}
			return d
		})
		for _, d := range missingDisks(vm) {
			s.addEvent(e, "DiskMissing", vm.Name, d.Node, text.DiskMissing.With(d.Name, d.Missing))
		}
		if vm.Placement == nil {
			s.putRecord(vmKey(vm.Name), vm)
			continue
		}
		s.putAssignment(e, vm, copyNode(s.Node(vm.Placement.NodeId)))
	}
	if len(list) > 0 {
		s.retryPending()
	}
}

// loseUnsearched notes that a host was lost before it had reported what it has. The host may
// have had any missing disk, and newer content of a disk that had left another host.
func (s *State) loseUnsearched() {
	var list []*logv1.VM
	s.VMs("", func(vm *logv1.VM) bool {
		if vm.Searching {
			list = append(list, vm)
		}
		return true
	})
	for _, vm := range list {
		vm = copyVM(vm)
		changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
			switch d.Missing {
			case "":
				d.Missing = olderCopy
			case notFound:
				d.Missing = maybeLost
			}
			d.Made = true
			return d
		})
		s.putRecord(vmKey(vm.Name), vm)
	}
}
