package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Only volumes are replicated. So each writable disk of a VM with copies is kept in a volume that the VM owns.
// The name of such a volume has dots, so that no user can create or attach it.

// ownVolume returns the volume that holds a VM's disk, or nil.
func (s *State) ownVolume(vm *logv1.VM, disk string) *logv1.ClusterVolume {
	return s.Volume(vmspec.OwnMount(vm.Spec, disk).GetVolume())
}

// ownHolds returns a hold of each volume that a VM owns, also of those that its spec has dropped.
func (s *State) ownHolds(vm *logv1.VM) (holds []*logv1.VolumeHold) {
	s.idx.Replicated.Ascend(vm.Name+".", func(name string, _ struct{}) bool {
		if v := s.Volume(name); v.Owner == vm.Uid {
			holds = append(holds, &logv1.VolumeHold{Volume: name, Uid: v.Uid})
		}
		return strings.HasPrefix(name, vm.Name+".")
	})
	return holds
}

// ownVolumeUID returns the uid of an own volume that the current entry creates.
func (s *State) ownVolumeUID(disk string) string {
	return fmt.Sprintf("%d-%d.disk-%s", s.meta.Generation, s.meta.Applied, disk)
}

// ownOvercommit returns the overcommit of a new own volume. The writable layer is the only own disk that is overcommitted.
func (s *State) ownOvercommit(spec *blixardv1.VMSpec, m *blixardv1.VolumeMount) uint32 {
	if m.Disk == bootspec.WritableLayerDisk && bootspec.WritableLayerMiB(spec.GetBoot()) > 0 {
		return s.diskOvercommit()
	}
	return 0
}

// checkCopyCount refuses more copies than the cluster has hosts.
func (s *State) checkCopyCount(count uint32) *logv1.Response {
	if count > 1 && int(count) > s.hostCount {
		return refuseField("spec.copies", text.CopiesNeedHosts, count, s.hostCount)
	}
	return nil
}

// defaultCopies returns the number of copies for a new VM. The setting skips a VM whose hosts can't give it copies.
func (s *State) defaultCopies(spec *blixardv1.VMSpec) uint32 {
	count := vmspec.DefaultCopies(spec, min(s.meta.Settings.GetDefaultCopies(), uint32(s.hostCount)), s.Volume)
	if count == spec.Copies {
		return count
	}
	plain, replicated := s.specNeed(spec), s.specNeed(spec)
	replicated.Wants, replicated.DiskFiles = append(replicated.Wants, vmspec.WantCopies), replicated.Nix
	fits := func(n schedule.Need) bool {
		return schedule.FitsWhenEmpty(s.candidates(s.hosts.FittingWhenEmpty(&n), n), n)
	}
	if !fits(replicated) && fits(plain) {
		return 0
	}
	return count
}

// planVolumeCopies returns the changes of existing volumes, and the new own volumes, that a VM's new spec
// requires. old is nil for a new VM. A volume loses copies only if its VM had it with more.
func (tx *tx) planVolumeCopies(vm, old *logv1.VM) (edits []*copies.Edit, created []*logv1.ClusterVolume, _ *logv1.Response) {
	count, was := vm.Spec.Copies, old.GetSpec().GetCopies()
	if resp := tx.checkCopyCount(count); resp != nil && count > was && (old != nil || vm.Restore == nil) { // a clone gets as many as it can
		return nil, nil, resp
	}
	for _, m := range vm.Spec.Volumes {
		v, size := tx.Volume(m.Volume), vmspec.SizeOfOwn(vm.Spec, m)
		switch {
		case vmspec.IsOwnMount(m) && v == nil && old != nil && (copies.AwaitsDisks(old) || len(record.MissingDisks(old)) > 0):
			return nil, nil, refuseField("spec.copies", text.CopiesNeedDisks, vm.Name)
		case vmspec.IsOwnMount(m) && v.GetDeleting():
			return nil, nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeDeleting, v.Name)
		case vmspec.IsOwnMount(m) && v == nil:
			v = tx.newVolume(m.Volume, tx.ownVolumeUID(m.Disk), &logv1.VolumeSpec{SizeMib: size, Copies: count})
			v.Owner, v.Written, v.OvercommitMilli = vm.Uid, old == nil || !vmspec.IsAddedBlank(vm.Spec, old, m), tx.ownOvercommit(vm.Spec, m)
			created = append(created, v)
		case v != nil && !m.ReadOnly:
			e := tx.copySite().Edit(v)
			isNew := !slices.ContainsFunc(old.GetVolumes(), func(h *logv1.VolumeHold) bool { return h.Uid == v.Uid })
			if (isNew || count != was) && int(count) > copies.Wanted(v) || !isNew && count < was {
				e.SetWanted(count)
			}
			if resp := cmp.Or(checkReplicable(e.Volume, v), tx.growCopies(e, size)); resp != nil {
				return nil, nil, resp
			}
			edits = append(edits, e)
		}
	}
	return edits, created, tx.checkAddedDiskSpace(vm, old, edits)
}

// checkAddedDiskSpace refuses a new spec if a host lacks the space for all that it adds. The placement of old, which may
// be nil, does not shrink before the new spec runs.
func (s *State) checkAddedDiskSpace(vm, old *logv1.VM, edits []*copies.Edit) *logv1.Response {
	added := copies.AddedReservations(edits, s.Volume)
	if p := old.GetPlacement(); p != nil {
		need := max(s.specNeed(vm.Spec).DiskMiB, p.DiskMib-s.convertedMiB(old, vm.Spec))
		if vm.Deallocated {
			need = record.KeptDiskMiB(vm.Spec, need)
		}
		added[p.NodeId] += int64(need - p.DiskMib + s.addVolumeNeeds(&schedule.Need{}, vm.Spec, nil))
	}
	for _, id := range slices.Sorted(maps.Keys(added)) {
		if n := s.Node(id); n.GetHost() != nil && added[id] > 0 {
			if resp := s.checkDiskSpace(n, uint64(added[id])); resp != nil {
				return resp
			}
		}
	}
	return nil
}

// storeVolumeCopies stores the results of planVolumeCopies, and other new volumes of the VM. The caller must not hold a copy of a node.
func (tx *tx) storeVolumeCopies(vm *logv1.VM, edits []*copies.Edit, created []*logv1.ClusterVolume) {
	for _, e := range edits {
		if e.Volume.Replication != nil {
			e.Reorder() // the files to prefetch may have changed
		}
		tx.storeEdit(e)
	}
	for _, v := range created {
		if vm.Spec.Copies > 1 || v.Owner != "" {
			v.Spec.Copies, v.Replication = vm.Spec.Copies, &logv1.Replication{}
		}
		tx.putRecord(volumeKey(v.Name), v)
		tx.addEvent("VolumeCreated", "", "", text.VolumeCreated.With(v.Name, v.Spec.SizeMib))
	}
}

// checkReplicable refuses a change that gives copies to a volume which can't have them now.
func checkReplicable(v, old *logv1.ClusterVolume) *logv1.Response {
	if v.Replication != nil && record.IsVolumeMigrating(old) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeMoving, v.Name)
	}
	if err := vmspec.ValidateVolume("a", v.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	return nil
}

// growCopies grows a volume and its mirrors to at least mib, or returns a refusal.
func (s *State) growCopies(e *copies.Edit, mib uint64) *logv1.Response {
	v := e.Volume
	if mib <= v.Spec.SizeMib {
		return nil
	}
	if v.Replication != nil && mib > vmspec.MaxReplicatedMiB {
		return &logv1.Response{Error: invalidField("spec.size_bytes", text.CopiesTooLarge)}
	}
	for _, id := range e.Grow(mib) {
		if n := s.Node(id); n.GetHost() != nil {
			if resp := s.checkDiskSpace(n, record.VolumeMiB(v)-record.VolumeMiB(s.Volume(v.Name))); resp != nil {
				return resp
			}
		}
	}
	return nil
}

// changeableVolume returns a volume that a user may change by its name, or a refusal.
func (s *State) changeableVolume(name string) (*logv1.ClusterVolume, *logv1.Response) {
	switch v := s.Volume(name); {
	case v == nil:
		return nil, noVolume(name)
	case v.Deleting:
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeDeleting, name)
	case v.Owner != "":
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CopiesOfOwnDisk, name, s.VMByUID(v.Owner).GetName())
	default:
		return v, nil
	}
}

func (tx *tx) setCopies(op *logv1.SetCopiesOp) *logv1.Response {
	v, resp := tx.changeableVolume(op.Name)
	if resp != nil {
		return resp
	}
	e := tx.copySite().Edit(v)
	e.SetWanted(op.Copies)
	vm, _ := tx.usersOf(v)
	switch resp = checkReplicable(e.Volume, v); {
	case resp != nil:
		return resp
	case int(op.Copies) > copies.Wanted(v) && tx.checkCopyCount(op.Copies) != nil:
		return tx.checkCopyCount(op.Copies)
	case vm != nil && op.Copies > 1 && !vmspec.Supports(vm.Spec, vmspec.Copies):
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CopiesUnsupported, v.Name)
	}
	tx.storeEdit(e)
	tx.notifyVolumeUsers(e.Volume)
	return volumeResponse(tx.Volume(v.Name))
}

// recoverVolume orders the recovery of a volume, and of the others of its VM that have no in-sync copy on that host.
func (tx *tx) recoverVolume(op *logv1.RecoverVolumeOp) *logv1.Response {
	v, from, site := tx.Volume(op.Name), tx.NodeByName(op.From), tx.copySite()
	switch {
	case v == nil:
		return noVolume(op.Name)
	case from == nil:
		return noNode(op.From)
	case site.WhyNotRecoverable(v, from) != nil:
		return &logv1.Response{Error: site.WhyNotRecoverable(v, from)}
	}
	g, _ := tx.groupOf(v)
	edits, err := site.Recover(g, from)
	if err != nil {
		return &logv1.Response{Error: err}
	}
	for _, e := range edits {
		tx.storeEdit(e)
	}
	tx.repairCopies()
	return volumeResponse(tx.Volume(v.Name))
}

// verifyVolume orders the comparison of the in-sync copies of a volume.
func (tx *tx) verifyVolume(op *logv1.VerifyVolumeOp) *logv1.Response {
	v := tx.Volume(op.Name)
	if v == nil {
		return noVolume(op.Name)
	}

	e := tx.copySite().Edit(v)
	if err := e.Verify(); err != nil {
		return &logv1.Response{Error: err}
	}
	tx.storeEdit(e)
	return volumeResponse(tx.Volume(v.Name))
}

// repairVolume orders that the copies of a volume get the version of one host where they differ.
func (tx *tx) repairVolume(op *logv1.RepairVolumeOp) *logv1.Response {
	v, from := tx.Volume(op.Name), tx.NodeByName(op.From)
	if v == nil {
		return noVolume(op.Name)
	}
	if from == nil {
		return noNode(op.From)
	}

	g, _ := tx.groupOf(v)
	e := tx.copySite().Edit(v)
	if err := e.Repair(g, from); err != nil {
		return &logv1.Response{Error: err}
	}
	tx.storeEdit(e)
	tx.repairCopies()
	return volumeResponse(tx.Volume(v.Name))
}

// renewOwnVolumes replaces the named disks of vm whose volumes are lost with empty ones. The caller must store the modified vm.
func (tx *tx) renewOwnVolumes(vm *logv1.VM, names []string) *logv1.Response {
	if node := tx.Node(vm.Placement.GetNodeId()); node != nil && len(names) > 0 {
		added := int64(vm.Placement.DiskMib - tx.VM(vm.Name).Placement.DiskMib) // by this start
		for _, name := range names {
			v := tx.ownVolume(vm, name)
			added += int64(record.VolumeMiB(v)) - copies.Reservations(v)[node.Id]
		}
		if resp := tx.checkDiskSpace(node, uint64(max(added, 0))); resp != nil {
			return resp
		}
	}
	for i, h := range vm.Volumes {
		if j := slices.IndexFunc(names, func(name string) bool { return tx.ownVolume(vm, name).GetUid() == h.Uid }); j >= 0 {
			e := tx.copySite().Edit(tx.Volume(h.Volume))
			e.GiveUp(tx.ownVolumeUID(names[j]))
			vm.Volumes[i] = &logv1.VolumeHold{Volume: h.Volume, Uid: e.Volume.Uid}
			tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_VOLUME, Uid: h.Uid, Name: h.Volume})
			tx.storeEdit(e)
		}
	}
	if node := tx.Node(vm.Placement.GetNodeId()); node != nil {
		node = copyNode(node)
		tx.bindVolumes(vm, node)
		tx.putRecord(nodeKey(node.Id), node)
	}
	return nil
}

// convertedMiB returns the reserved space of a placed VM's disks that the next spec keeps in volumes, which take their files over.
func (s *State) convertedMiB(old *logv1.VM, next *blixardv1.VMSpec) uint64 {
	converted := logv1.Shallow(old.Spec)
	converted.Volumes = slices.Concat(old.Spec.Volumes, next.Volumes)
	return min(s.specNeed(old.Spec).DiskMiB-s.specNeed(converted).DiskMiB, old.Placement.DiskMib)
}

// HostLossRisk returns why a VM would not start on another host with its data if its own were lost now, or "".
func (s *State) HostLossRisk(vm *logv1.VM) copies.Risk {
	return s.copySite().Risk(vm, s.Servers, func(n *logv1.Node) bool { return s.couldRun(vm, n) })
}

// mayHaveKeptDisks reports whether a VM was deleted with keep_disks, or its tombstone may have expired.
func (s *State) mayHaveKeptDisks(uid string) bool {
	kept, isKnown := s.idx.DeletedVMs.Get(uid)
	return kept || !isKnown && s.tombstoneCount >= s.retention.Removals
}

// orphanVolumes drops the records of the own volumes of VMs that were deleted with keep_disks. Each host then
// reports its copy as an orphan. The operation itself can't do this, because it holds a copy of a node.
func (tx *tx) orphanVolumes() {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(tx.volumesToOrphan))) {
		reserved := copies.Reservations(tx.Volume(name))
		for _, id := range slices.Sorted(maps.Keys(reserved)) {
			if n := tx.Node(id); n.GetHost() != nil {
				n = copyNode(n)
				record.ReserveDisk(n, -reserved[id])
				n.Host.Revision, n.Host.WithdrawnRevision = tx.index, tx.index
				tx.putRecord(nodeKey(id), n)
			}
		}
		tx.forgetVolume(tx.Volume(name))
	}
}
