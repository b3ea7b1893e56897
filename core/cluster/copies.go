package cluster

import (
	"iter"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// Package copies decides about replicated volumes. This file passes the state to it, stores the results, and lets
// VMs follow their copies. Each entry ends with that for the volumes that it has touched. The leader proposes a
// RepairCopiesOp for steps that time or other hosts have made due.

// copyView returns the view of the state that package copies decides on.
func (s *State) copyView() copies.View {
	return copies.View{
		Generation: s.meta.Generation,
		Index:      s.meta.Applied,
		Now:        s.meta.LoggedTime,
		Settings:   s.meta.Settings,
		Node:       s.Node,
		Volume:     s.VolumeByUID,
		Labels:     placement.HostLabels,
		CouldRun:   s.couldRun,
		Suits:      s.suitsVM,
		BusyOn:     s.busyCopiesOn,
	}
}

// busyCopiesOn returns the volumes whose mirror on a node is busy, as copies.IsBusy defines it.
func (s *State) busyCopiesOn(node uint64) []*logv1.ClusterVolume {
	return slices.DeleteFunc(s.copiesOf(node), func(volume *logv1.ClusterVolume) bool {
		mirror := copies.On(volume, node).GetMirror()
		return !copies.IsBusy(mirror)
	})
}

// usersOf returns the result of copies.Writer for a volume, and reports whether an instance of any VM may have it open.
func (s *State) usersOf(v *logv1.ClusterVolume) (writer *logv1.VM, isInUse bool) {
	return copies.Writer(v, s.VolumeUses(v.GetUid())), s.isOpenByOther(v, nil)
}

// groupOf returns the volumes whose copies belong beside those of a volume, and the VM that writes them or nil.
func (s *State) groupOf(volume *logv1.ClusterVolume) (copies.Group, *logv1.VM) {
	view := s.copyView()
	writer, _ := s.usersOf(volume)
	group := view.NewGroup(volume, writer, s.VolumeUses)
	group.IsPaused = writer.GetPaused()

	// The mirrors stay out of sync while a snapshot is about to replace the volumes. But the VM can't start
	// without a lost volume, and its other volumes must not wait for that without their mirrors.
	if slices.ContainsFunc(group.Volumes, s.isBeingReverted) {
		group.IsRestoring = !slices.ContainsFunc(group.Volumes, view.IsLost)
	}

	for user, readOnly := range s.VolumeUses(volume.Uid) {
		if record.IsMigrating(user) {
			group.Target = user.Migration.Other.NodeId
		}
		mayRun := user.Placement != nil && !user.Deallocated
		if readOnly && mayRun {
			group.HasReader = true
		}
	}

	group.Candidates = func(mib uint64, avoidedZones []string) iter.Seq[*logv1.Node] {
		return s.hostsForCopy(writer, mib, avoidedZones)
	}
	return group, writer
}

// hostsForCopy yields the hosts with mib of free disk space that could run a VM, which may be nil. Those that
// could run it now come first, and may be yielded again later.
func (s *State) hostsForCopy(vm *logv1.VM, mib uint64, avoidedZones []string) iter.Seq[*logv1.Node] {
	return func(yield func(*logv1.Node) bool) {
		// A VM that a share ties to its host never follows its volumes. They must still get copies, so
		// the needs of such a VM are left out.
		vmMayFollow := vm != nil && !record.IsTiedByShare(vm)

		var need schedule.Requirements
		if vmMayFollow {
			need = s.specNeed(vm.Spec)
			s.addShareNeeds(&need, vm)
			need.Mounts = nil // an outage of a file server must not decide where the copies stay
		}
		need.DiskMiB = mib
		need.AvoidedZones = avoidedZones

		// First come the hosts that have the resources free now.
		for host := range s.emptiestFirst(&need) {
			if !suitsCopy(host, need, vmMayFollow) {
				continue
			}
			if !yield(s.Node(host.ID)) {
				return
			}
		}

		// Then come the hosts that could run the VM if other VMs released their vCPUs and memory.
		search := need
		search.Resources = need.OnlyDisk()
		for host := range s.emptiestFirst(&search) {
			host.Used = host.Used.OnlyDisk()
			if !suitsCopy(host, need, vmMayFollow) {
				continue
			}
			if !yield(s.Node(host.ID)) {
				return
			}
		}
	}
}

// suitsCopy reports whether a host can take a copy. If a VM may follow the copy, the host must meet all of need.
// Otherwise only its zone and its disk matter.
func suitsCopy(host *schedule.Host, need schedule.Requirements, vmMayFollow bool) bool {
	if slices.Contains(need.AvoidedZones, host.Labels[schedule.ZoneLabel]) {
		return false
	}

	obstacles := schedule.Obstacles(nil, host, need)
	if vmMayFollow {
		return len(obstacles) == 0
	}
	for _, obstacle := range obstacles {
		switch obstacle.Kind {
		case schedule.Disk, schedule.Full, schedule.Hung:
			return false
		}
	}
	return true
}

// DueRepairs returns the op for the volumes whose next step is due at the logged time now, in nanoseconds, or nil.
// The op has at most Limits.Repairs volumes.
func (s *State) DueRepairs(now uint64) *logv1.RepairCopiesOp {
	// The plans are made as the next entry would make them.
	view := s.copyView()
	view.Now = now
	view.Index++

	// Many volumes may wait for the same host, whose copies are listed only once.
	busy := map[uint64][]*logv1.ClusterVolume{}
	view.BusyOn = func(node uint64) []*logv1.ClusterVolume {
		if _, isKnown := busy[node]; !isKnown {
			busy[node] = s.busyCopiesOn(node)
		}
		return busy[node]
	}

	var due []string
	s.idx.Replicated.Scan(func(name string, _ struct{}) bool {
		s.runTask(task{kind: CopiesTask, volume: name}, func() {
			if s.hasDueRepair(view, s.Volume(name)) {
				due = append(due, name)
			}
		})
		return len(due) < s.retention.Repairs
	})
	if len(due) == 0 {
		return nil
	}
	return &logv1.RepairCopiesOp{Volumes: due}
}

// hasDueRepair reports whether repairCopies would change the group of a replicated volume, or abandon its VM.
func (s *State) hasDueRepair(view copies.View, volume *logv1.ClusterVolume) bool {
	if view.IsSteady(volume, s.VolumeUses(volume.Uid)) { // much cheaper than a plan
		return false
	}

	group, writer := s.groupOf(volume)
	if s.mustAbandon(writer) && s.setAsideBy(task{kind: CopiesTask, vm: writer.Name}) == nil {
		return true
	}
	return slices.ContainsFunc(view.Plan(group), (*copies.Edit).IsChanged)
}

// touchCopies notes the replicated volumes and the VMs whose plan may depend on a changed record.
func (tx *tx) touchCopies(changed any) {
	switch changed := changed.(type) {
	case *logv1.ClusterVolume:
		if changed.Replication != nil {
			tx.touchedVolumes = append(tx.touchedVolumes, changed.Name)
		}

	case *logv1.Node:
		tx.touchShares(tx.Node(changed.Id), changed)

	case *logv1.VM:
		for _, hold := range changed.Volumes {
			if _, isReplicated := tx.idx.Replicated.Get(hold.Volume); isReplicated {
				tx.touchedVolumes = append(tx.touchedVolumes, hold.Volume)
			}
		}

		hasCopies := len(changed.CopyNodes) > 0 || changed.Spec.GetCopies() > 1
		hasShares := changed.ShareNodeId != 0 || len(tx.dataPaths(changed)) > 0
		if hasCopies || hasShares {
			tx.touchedVMs = append(tx.touchedVMs, changed.Name)
		}
	}
}

// repairCopies takes the due steps of the touched volumes, and then lets their VMs and the touched VMs follow.
func (tx *tx) repairCopies() {
	// A step touches its record again, which may enable another step in the next round. The limit bounds the
	// work of one entry.
	const maxRounds = 8
	for range maxRounds {
		volumes := tx.touchedVolumes
		vms := tx.touchedVMs
		if len(volumes) == 0 && len(vms) == 0 {
			return
		}
		tx.touchedVolumes = nil
		tx.touchedVMs = nil

		for _, name := range sortedSet(volumes) {
			volume := tx.Volume(name)
			if volume.GetReplication() == nil || volume.IsDeleting() {
				continue
			}

			tx.runTask(task{kind: CopiesTask, volume: name}, func() { tx.repairGroupOf(volume) })
			for user := range tx.VolumeUses(volume.Uid) {
				vms = append(vms, user.Name)
			}
		}

		for _, name := range sortedSet(vms) {
			if vm := tx.VM(name); vm != nil {
				tx.runTask(task{kind: CopiesTask, vm: name}, func() {
					tx.followImports(vm)
					tx.followCopies(tx.VM(name))
				})
			}
		}
	}
}

// repairGroupOf takes the due steps of a volume, and of those whose copies belong beside its own.
func (tx *tx) repairGroupOf(volume *logv1.ClusterVolume) {
	group, _ := tx.groupOf(volume)
	for _, edit := range tx.copyView().Plan(group) {
		tx.storeEdit(edit)
		if edit.MustRestartGuest {
			tx.restartForRepair(edit.Volume)
		}
	}
}

// restartForRepair restarts the VM that writes a volume.
func (tx *tx) restartForRepair(volume *logv1.ClusterVolume) {
	vm, _ := tx.usersOf(volume)
	isOnVolumeHost := vm.GetPlacement().GetNodeId() == volume.NodeId
	if !isOnVolumeHost || isBeingRemoved(vm) {
		return
	}

	// A stopped VM stays stopped, and its host repairs without a guest.
	isStopped := !vm.Run || record.HasFinished(vm) || vm.Placement.Held
	if isStopped {
		return
	}

	// The repair waits for the end of a one-off, which a restart would run again.
	if vm.Spec.OneOff {
		return
	}

	vm = copyVM(vm)
	vm.Placement.Starts++
	tx.putRecord(vmKey(vm.Name), vm)
	tx.addEvent(vocab.EventVMRestartRequested, vm.Name, volume.Node, text.RestartsForRepair.With(volume.Name))
}

// storeEdit stores a changed volume. If its reservations have changed, the caller must not hold a copy of their nodes.
func (tx *tx) storeEdit(edit *copies.Edit) {
	if !edit.IsChanged() {
		return
	}

	volume := edit.Volume
	tx.updateCopyReservations(tx.Volume(volume.Name), volume)
	tx.putRecord(volumeKey(volume.Name), volume)

	writer, _ := tx.usersOf(volume)
	for _, event := range edit.Events {
		tx.addEvent(event.Type, writer.GetName(), event.Node, event.Message)
	}
}

// updateCopyReservations stores the hosts on which a volume reserves more or less space after a change from old to next.
func (tx *tx) updateCopyReservations(old, next *logv1.ClusterVolume) {
	oldMiB := copies.Reservations(old)
	nextMiB := copies.Reservations(next)
	hosts := maps.Clone(oldMiB)
	maps.Copy(hosts, nextMiB)

	for _, id := range slices.Sorted(maps.Keys(hosts)) {
		node := tx.Node(id)
		if node.GetHost() == nil || oldMiB[id] == nextMiB[id] {
			continue
		}

		node = copyNode(node)
		record.ReserveDisk(node, nextMiB[id]-oldMiB[id])
		tx.putRecord(nodeKey(id), node)
	}
}

// promoteVolumes makes the in-sync copies on a host the writers of a VM's replicated volumes.
func (tx *tx) promoteVolumes(vm *logv1.VM, node uint64) {
	for _, volume := range tx.HeldVolumes(vm) {
		mirror := copies.On(volume, node).GetMirror()
		if mirror.IsInSync() {
			edit := tx.copyView().Edit(volume)
			edit.Promote(node)
			tx.storeEdit(edit)
		}
	}
}

// followCopies adapts a VM to the hosts that have its data, by one step.
func (tx *tx) followCopies(vm *logv1.VM) {
	// After a step that has stored a record, the later ones would decide on outdated data. Storing touches the VM
	// again, so they follow in the next round of repairCopies.
	if tx.equalizeCopyCounts(vm) {
		return
	}
	if tx.recordDataHosts(vm) {
		return
	}

	host := tx.Node(vm.Placement.GetNodeId())
	if host == nil {
		return
	}
	if record.IsMigrating(vm) {
		tx.followTarget(copyVM(vm))
	} else {
		tx.leaveForCopy(copyVM(vm), copyNode(host))
	}
}

// recordDataHosts stores which hosts have the data of a VM, updates its lease, and reports whether anything has changed.
func (tx *tx) recordDataHosts(old *logv1.VM) bool {
	view := tx.copyView()
	vm := copyVM(old)
	haveSharesChanged := tx.recordShares(vm)
	vm.CopyNodes = view.CommonHosts(vm)
	if vmspec.NixBuilt(vm.Spec) { // the hosts of its copies are standbys
		tx.roots.vms = append(tx.roots.vms, vm.Name)
	}

	// A pending restore would tie the VM to the host that it has left, because the snapshot is there.
	isRestoringInPlace := vm.Restore != nil && !vm.Restore.Clone
	if isRestoringInPlace && vm.Placement == nil {
		mark.Reach("snapshots: a VM leaves its host during a revert")
		vm, _ = tx.cancelRestore(vm, &logv1.Node{}, text.RestoreHostLeft)
	}

	hasSameHosts := slices.Equal(vm.CopyNodes, old.CopyNodes)
	isUnchanged := hasSameHosts && !haveSharesChanged && vm.Restore == old.Restore
	if isUnchanged {
		return false
	}
	tx.putRecord(vmKey(vm.Name), vm)

	// The lease depends on whether the VM can fail over. updateLease may store the VM, so it is read again each time.
	for _, id := range []uint64{vm.Placement.GetNodeId(), vm.Migration.GetOther().GetNodeId()} {
		tx.updateLease(tx.VM(vm.Name), id)
	}
	return true
}

// leaveForCopy releases a VM from a host that it can't stay on, or tells it to leave. vm and host must be copies.
func (tx *tx) leaveForCopy(vm *logv1.VM, host *logv1.Node) {
	isAbandonDue := tx.mustAbandon(vm)
	mustLeave := tx.copyView().MustLeave(vm) || isAbandonDue

	// With on_host_loss wait, a VM with copies fails over only once its host is known to be off.
	isOff := host.Host.EpochState == logv1.EpochState_EPOCH_STATE_OFF
	mayFailOver := copies.Survives(vm) || (len(vm.CopyNodes) > 0 && isOff)

	// Only a fence shows that the instance has ended without a report from its host. Releasing the VM
	// any earlier could create a second instance.
	belongsElsewhere := mayFailOver || mustLeave
	if belongsElsewhere && tx.isFencedFor(host, vm) {
		tx.releasePlacement(vm, host, text.HostLost.With(host.Name))
		if host.Lost {
			tx.releaseLost(host)
		} else {
			tx.putRecord(nodeKey(host.Id), host)
		}
		return
	}

	// Without a fence, the VM stays placed until its host acknowledges one of the following requests.
	if isAbandonDue {
		tx.abandon(vm, host)
		return
	}

	canBeRequested := !isBeingRemoved(vm) && !isUnresponsive(host)
	if mustLeave && canBeRequested {
		vm.Placement.Leaving = true
		vm.Placement.Evacuated = true
		vm.Placement.Held = false
		tx.putRecord(vmKey(vm.Name), vm)
		tx.addEvent(vocab.EventVMMoving, vm.Name, host.Name, text.LeavesFailedDisk.With())
	}
}

// hasCopyUnderWay reports whether a replicated volume with a file on a node is being copied.
func (s *State) hasCopyUnderWay(node uint64) bool {
	for _, volume := range slices.Concat(s.volumesOf(node), s.copiesOf(node)) {
		if volume.Replication == nil {
			continue
		}

		// A volume that is in use can be copied only through its writer's replication session.
		writer, isInUse := s.usersOf(volume)
		hasReplicationSession := writer != nil && volume.Replication.GetEpoch() != nil
		if isInUse && !hasReplicationSession {
			continue
		}

		if s.copyView().IsBeingCopied(volume) {
			return true
		}
	}
	return false
}

// touchCopiesOn notes for repairCopies the replicated volumes that have their writer or a mirror on a node.
func (tx *tx) touchCopiesOn(node uint64) {
	for _, volume := range slices.Concat(tx.volumesOf(node), tx.copiesOf(node)) {
		tx.touchCopies(volume)
	}
}

// observeCopy returns the edit of a replicated volume that follows from a host's report, or nil if the report changes nothing.
// revision is that of the desired state which the host had reconciled.
func observeCopy(view copies.View, node uint64, report *logv1.VolumeReport, revision uint64) *copies.Edit {
	volume := view.Volume(report.Uid)
	if volume.GetReplication() == nil {
		return nil
	}

	// Outside of Apply, the view has the index of the last entry, which may have set the current desired state.
	// A new desired state needs a higher revision, or it would not count as a change.
	view.Index = max(view.Index, volume.DesiredRevision+1)

	edit := view.Edit(volume)
	edit.Observe(node, report, revision)
	if !edit.IsChanged() {
		return nil
	}
	return edit
}
