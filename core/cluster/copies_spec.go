package cluster

import (
	"maps"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// All volumes that a VM writes have the same number of copies: the highest among them and the VM's spec. Only a request
// that names a lower number takes a copy away. A stopped VM may share a volume with another one, so it adapts when it starts.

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

	plain := s.specNeed(spec)
	replicated := s.specNeed(spec)
	replicated.Wants = append(replicated.Wants, vmspec.WantCopies)
	replicated.DiskFiles = replicated.Nix
	fits := func(n schedule.Need) bool {
		return schedule.FitsWhenEmpty(s.candidates(s.hosts.FittingWhenEmpty(&n), n), n)
	}
	if !fits(replicated) && fits(plain) {
		return 0
	}
	return count
}

// writtenVolumes returns the stored volumes that the spec of a VM, which may be nil, lets it write.
func (s *State) writtenVolumes(vm *logv1.VM) (list []*logv1.ClusterVolume) {
	for _, hold := range vm.GetVolumes() {
		if v := s.VolumeByUID(hold.Uid); v != nil && !hold.ReadOnly && !hold.Leaving {
			list = append(list, v)
		}
	}
	return list
}

// copyCount returns the number of copies for the volumes that a VM writes. old is the VM before a change of its spec, or nil.
func (s *State) copyCount(vm, old *logv1.VM) uint32 {
	var lowered []*logv1.ClusterVolume
	had := old.GetSpec().GetCopies()
	asksForFewer := vm.Spec.Copies < had || (vm.Spec.Copies == 1 && had == 0)
	if asksForFewer {
		lowered = s.writtenVolumes(old)
	}

	count := max(vm.Spec.Copies, 1)
	for _, v := range s.writtenVolumes(vm) {
		followsSpec := v.Owner != "" && vm.Spec.Copies != 0
		if !followsSpec && !slices.Contains(lowered, v) {
			count = max(count, v.Spec.Copies)
		}
	}
	return count
}

// planCopyCount returns the edits that give volumes a number of copies, or a refusal. vm writes them, and may be nil.
func (s *State) planCopyCount(vm *logv1.VM, volumes []*logv1.ClusterVolume, count uint32) (edits []*copies.Edit, _ *logv1.Response) {
	for _, v := range volumes {
		e := s.copySite().Edit(v)
		edits = append(edits, e)
		if copies.Wanted(v) == int(count) {
			continue
		}

		// A stopped VM leaves a volume as it is while a started one writes it.
		writer := copies.Writer(v, s.VolumeUses(v.Uid))
		if writer != nil && writer.Uid != vm.GetUid() && !writer.Deallocated {
			continue
		}

		e.SetWanted(count)
		if resp := checkReplicable(e.Volume, v); resp != nil {
			return nil, resp
		}
		if vm != nil && count > 1 && !vmspec.Supports(vm.Spec, vmspec.Copies) && !vmspec.NixBuilt(vm.Spec) {
			return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CopiesUnsupported, v.Name)
		}
	}
	return edits, nil
}

// planVolumeCopies returns the changes of stored volumes that a VM's new spec requires, and sets the number of copies
// in the volumes that are created with it. old is nil for a new VM.
func (tx *tx) planVolumeCopies(vm, old *logv1.VM, created []*logv1.ClusterVolume) ([]*copies.Edit, *logv1.Response) {
	isClone := old == nil && vm.Restore != nil // a clone gets as many copies as it can
	if vm.Spec.Copies > old.GetSpec().GetCopies() && !isClone {
		if resp := tx.checkCopyCount(vm.Spec.Copies); resp != nil {
			return nil, resp
		}
	}

	count := tx.copyCount(vm, old)
	for _, v := range created {
		count = max(count, v.Spec.Copies)
	}
	edits, resp := tx.planCopyCount(vm, tx.writtenVolumes(vm), count)
	if resp != nil {
		return nil, resp
	}
	for _, e := range edits {
		if resp := tx.planOwnVolume(vm, e); resp != nil {
			return nil, resp
		}
	}

	if count > 1 {
		for _, v := range created {
			isOnlyRead := slices.ContainsFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool { return hold.Uid == v.Uid && hold.ReadOnly })
			if isOnlyRead { // a volume of a clone
				continue
			}
			if v.Spec.SizeMib > vmspec.MaxReplicatedMiB {
				return nil, &logv1.Response{Error: text.Invalid("spec.copies", text.CopiesTooLarge)}
			}
			v.Spec.Copies = count
			v.Spec.Format = logv1.VolumeFormat_VOLUME_FORMAT_RAW // a clone may get a qcow2 volume
			v.Replication = &logv1.Replication{}
		}
	}
	return edits, tx.checkAddedDiskSpace(vm, old, edits)
}

// planOwnVolume adapts a volume to the new spec of a VM, if it is one of the VM's own disks.
func (s *State) planOwnVolume(vm *logv1.VM, e *copies.Edit) *logv1.Response {
	v := e.Volume
	if v.Owner == "" {
		return nil
	}

	beginsCopies := v.Replication != nil && s.Volume(v.Name).Replication == nil
	awaitsContent := s.copySite().IsLost(v) || (v.TakeOver != "" && !v.Status.Made)
	if beginsCopies && awaitsContent {
		return refuseField("spec.copies", text.CopiesNeedDisks, vm.Name)
	}

	for _, disk := range vmspec.OwnDisks(vm.Spec) {
		if disk.Name == v.Disk {
			return s.growCopies(e, disk.SizeMiB)
		}
	}
	return nil
}

// planStartCopies returns the edits that adapt the volumes of a starting VM to each other, or a refusal.
func (s *State) planStartCopies(vm *logv1.VM) ([]*copies.Edit, *logv1.Response) {
	return s.planCopyCount(vm, s.writtenVolumes(vm), s.copyCount(vm, nil))
}

// equalizeCopies carries out planStartCopies for a VM that is not deallocated, and reports whether a volume has changed.
func (tx *tx) equalizeCopies(vm *logv1.VM) bool {
	if vm.Deallocated || vm.Deleting {
		return false
	}
	edits, _ := tx.planStartCopies(vm) // the start has been admitted
	return tx.storeCopyCounts(edits)
}

// storeCopyCounts stores the results of planCopyCount, and reports whether a volume has changed.
func (tx *tx) storeCopyCounts(edits []*copies.Edit) (isChanged bool) {
	for _, e := range edits {
		if e.IsChanged() {
			isChanged = true
			tx.storeEdit(e)
			tx.notifyVolumeUsers(e.Volume)
		}
	}
	return isChanged
}

// checkAddedDiskSpace refuses a new spec if a host lacks the space for all that it adds. The placement of old, which may
// be nil, does not shrink before the new spec runs.
func (s *State) checkAddedDiskSpace(vm, old *logv1.VM, edits []*copies.Edit) *logv1.Response {
	added := copies.AddedReservations(edits, s.Volume)
	if p := old.GetPlacement(); p != nil {
		need := max(s.specNeed(vm.Spec).DiskMiB, p.DiskMib)
		if vm.Deallocated {
			need = record.KeptDiskMiB(vm.Spec, need)
		}
		added[p.NodeId] += int64(need - p.DiskMib + s.addVolumeNeeds(&schedule.Need{}, vm, false))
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

// storeVolumeCopies stores the results of planVolumeCopies, and the new volumes of a VM. The caller must not hold a copy of a node.
func (tx *tx) storeVolumeCopies(vm *logv1.VM, edits []*copies.Edit, created []*logv1.ClusterVolume) {
	for _, e := range edits {
		if e.Volume.Replication != nil {
			e.Reorder() // the files to prefetch may have changed
		}
		tx.storeEdit(e)
	}

	for _, v := range created {
		tx.putRecord(volumeKey(v.Name), v)
		if v.Owner != vm.Uid {
			tx.addEvent(vocab.EventVolumeCreated, "", "", text.VolumeCreated.With(v.Name, v.Spec.SizeMib))
		}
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
	if copies.Wanted(v) > 1 && mib > vmspec.MaxReplicatedMiB {
		return &logv1.Response{Error: text.Invalid("spec.size_bytes", text.CopiesTooLarge)}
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

// setCopies sets the number of copies of a volume, and of the other volumes of the VM that writes it.
func (tx *tx) setCopies(op *logv1.SetCopiesOp) *logv1.Response {
	v, resp := tx.changeableVolume(op.Name)
	if resp != nil {
		return resp
	}

	count := max(op.Copies, 1)
	writer, _ := tx.usersOf(v)
	volumes := []*logv1.ClusterVolume{v}
	if written := tx.writtenVolumes(writer); slices.Contains(written, v) {
		if count < writer.Spec.Copies && int(count) < copies.Wanted(v) {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CopiesBelowSpec, writer.Name, writer.Spec.Copies, count)
		}
		volumes = written

		// The volumes of a stopped VM can differ. A request for more copies must take none from the others.
		if int(count) >= copies.Wanted(v) {
			volumes = slices.DeleteFunc(volumes, func(other *logv1.ClusterVolume) bool { return copies.Wanted(other) > int(count) })
		}
	}

	edits, resp := tx.planCopyCount(writer, volumes, count)
	if resp != nil {
		return resp
	}
	if int(count) > copies.Wanted(v) {
		if resp := tx.checkCopyCount(count); resp != nil {
			return resp
		}
	}
	if resp := tx.checkAddedDiskSpace(writer, nil, edits); resp != nil {
		return resp
	}

	tx.storeCopyCounts(edits)
	return volumeResponse(tx.Volume(v.Name))
}

// recoverVolume orders the recovery of a volume, and of the others of its VM that have no in-sync copy on that host.
func (tx *tx) recoverVolume(op *logv1.RecoverVolumeOp) *logv1.Response {
	v := tx.Volume(op.Name)
	if v == nil {
		return noVolume(op.Name)
	}
	from := tx.NodeByName(op.From)
	if from == nil {
		return noNode(op.From)
	}
	site := tx.copySite()
	if err := site.WhyNotRecoverable(v, from); err != nil {
		return &logv1.Response{Error: err}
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
	v := tx.Volume(op.Name)
	from := tx.NodeByName(op.From)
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

// HostLossRisk returns why a VM would not start on another host with its data if its own were lost now, or "".
func (s *State) HostLossRisk(vm *logv1.VM) copies.Risk {
	return s.copySite().Risk(vm, s.Servers, func(n *logv1.Node) bool { return s.couldRun(vm, n) })
}
