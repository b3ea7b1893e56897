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
)

// Package copies decides about replicated volumes. This file passes the state to it, stores the results, and lets
// VMs follow their copies. Each entry ends with that for the volumes that it has touched. The leader proposes a
// RepairCopiesOp for steps that time or other hosts have made due.

func (s *State) copySite() copies.Site {
	return copies.Site{
		Generation: s.meta.Generation, Index: s.meta.Applied, Now: s.meta.LoggedTime, Settings: s.meta.Settings,
		Node: s.Node, Volume: s.VolumeByUID, Labels: placement.HostLabels, CouldRun: s.couldRun,
		BusyOn: func(node uint64) []*logv1.ClusterVolume {
			return slices.DeleteFunc(s.copiesOf(node), func(v *logv1.ClusterVolume) bool { return !copies.IsBusy(copies.On(v, node).Mirror) })
		},
	}
}

// usersOf returns the result of copies.Writer for a volume, and reports whether an instance of any VM may have it open.
func (s *State) usersOf(v *logv1.ClusterVolume) (writer *logv1.VM, isInUse bool) {
	return copies.Writer(v, s.VolumeUses(v.GetUid())), s.isOpenByOther(v, nil)
}

// groupOf returns the volumes whose copies belong beside those of v, and the VM that writes them or nil.
func (s *State) groupOf(v *logv1.ClusterVolume) (copies.Group, *logv1.VM) {
	vm, _ := s.usersOf(v)
	g := s.copySite().NewGroup(v, vm, s.VolumeUses)
	g.IsRestoring = slices.ContainsFunc(g.Volumes, s.isBeingReverted)
	g.IsPaused = vm.GetPaused()
	for user, readOnly := range s.VolumeUses(v.Uid) {
		if record.IsMigrating(user) {
			g.Target = user.Migration.Other.NodeId
		}
		if readOnly && user.Placement != nil && !user.Deallocated {
			g.HasReader = true
		}
	}

	// The VM can't start without a lost volume, and its other volumes must not wait for that without their mirrors.
	if slices.ContainsFunc(g.Volumes, s.copySite().IsLost) {
		g.IsRestoring = false
	}
	g.Candidates = func(mib uint64, avoided []string) iter.Seq[*logv1.Node] { return s.hostsForCopy(vm, mib, avoided) }
	return g, vm
}

// hostsForCopy yields the hosts with mib of free disk space that could run a VM, which may be nil. Those that
// could run it now come first.
func (s *State) hostsForCopy(vm *logv1.VM, mib uint64, avoidedZones []string) iter.Seq[*logv1.Node] {
	return func(yield func(*logv1.Node) bool) {
		var need schedule.Need
		if vm != nil && record.IsTiedByShare(vm) { // such a VM never follows its volumes, and they must still get copies
			vm = nil
		} else if vm != nil {
			need = s.specNeed(vm.Spec)
			s.addShareNeeds(&need, vm)
		}
		need.DiskMiB = mib
		need.AvoidedZones = avoidedZones

		// The second round ignores the vCPUs and memory that are in use.
		for _, isNow := range []bool{true, false} {
			search := need
			if !isNow {
				search.MilliCPU = 0
				search.MemoryMiB = 0
			}
			for h := range s.emptiestFirst(search) {
				if !isNow {
					h.Used.MilliCPU = 0
					h.Used.MemoryMiB = 0
				}

				// Without a VM, only the host's disk matters.
				isUnfit := slices.ContainsFunc(schedule.Obstacles(nil, h, need), func(o schedule.Obstacle) bool {
					return vm != nil || o.Kind == schedule.Disk || o.Kind == schedule.Full || o.Kind == schedule.Hung
				})
				if isUnfit || slices.Contains(avoidedZones, h.Labels[schedule.ZoneLabel]) {
					continue
				}
				if !yield(s.Node(h.ID)) {
					return
				}
			}
		}
	}
}

// DueRepairs returns the op for the volumes whose next step is due at a logged time, or nil.
func (s *State) DueRepairs(now uint64) *logv1.RepairCopiesOp {
	site := s.copySite()
	op := &logv1.RepairCopiesOp{}
	site.Now = now
	site.Index++

	// Many volumes may wait for the same host, whose copies are listed only once.
	busy := map[uint64][]*logv1.ClusterVolume{}
	findBusy := site.BusyOn
	site.BusyOn = func(node uint64) []*logv1.ClusterVolume {
		if _, isKnown := busy[node]; !isKnown {
			busy[node] = findBusy(node)
		}
		return busy[node]
	}

	s.idx.Replicated.Scan(func(name string, _ struct{}) bool {
		if v := s.Volume(name); !site.IsAtRest(v, s.VolumeUses(v.Uid)) {
			g, vm := s.groupOf(v)
			if s.mustAbandon(vm) || slices.ContainsFunc(site.Plan(g), (*copies.Edit).IsChanged) {
				op.Volumes = append(op.Volumes, name)
			}
		}
		return len(op.Volumes) < s.retention.Repairs
	})
	if len(op.Volumes) == 0 {
		return nil
	}
	return op
}

// touchCopies notes the replicated volumes and the VMs whose plan may depend on a stored record.
func (tx *tx) touchCopies(record any) {
	switch r := record.(type) {
	case *logv1.ClusterVolume:
		if r.Replication != nil {
			tx.touchedVolumes = append(tx.touchedVolumes, r.Name)
		}
	case *logv1.Node:
		tx.touchShares(tx.Node(r.Id), r)
	case *logv1.VM:
		for _, h := range r.Volumes {
			if _, isReplicated := tx.idx.Replicated.Get(h.Volume); isReplicated {
				tx.touchedVolumes = append(tx.touchedVolumes, h.Volume)
			}
		}
		hasCopies := len(r.CopyNodes) > 0 || r.Spec.GetCopies() > 1
		hasShares := r.ShareNodeId != 0 || len(tx.dataPaths(r)) > 0
		if hasCopies || hasShares {
			tx.touchedVMs = append(tx.touchedVMs, r.Name)
		}
	}
}

// repairCopies takes the due steps of the touched volumes. A step touches its volume again, which may enable another.
func (tx *tx) repairCopies() {
	for range 8 {
		volumes := tx.touchedVolumes
		vms := tx.touchedVMs
		tx.touchedVolumes = nil
		tx.touchedVMs = nil

		slices.Sort(volumes)
		for _, name := range slices.Compact(volumes) {
			if v := tx.Volume(name); v.GetReplication() != nil && !v.Deleting {
				g, _ := tx.groupOf(v)
				for _, e := range tx.copySite().Plan(g) {
					tx.storePlanned(e)
				}
				for vm := range tx.VolumeUses(v.Uid) {
					vms = append(vms, vm.Name)
				}
			}
		}

		slices.Sort(vms)
		for _, name := range slices.Compact(vms) {
			if vm := tx.VM(name); vm != nil {
				tx.followCopies(vm)
			}
		}
	}
}

// storePlanned stores a result of Plan, and passes it on to the VMs that use the volume.
func (tx *tx) storePlanned(e *copies.Edit) {
	v := e.Volume
	old := tx.Volume(e.Volume.Name)
	tx.storeEdit(e)

	hasNewWriter := v.NodeId != old.NodeId || v.Status.GetFault() != old.Status.GetFault()
	if hasNewWriter || v.Replication == nil {
		tx.notifyVolumeUsers(v)
	}
	if e.MustRestartGuest {
		tx.restartForRepair(v)
	}
}

// restartForRepair restarts the VM that writes a volume. A stopped VM stays stopped, and its host repairs without a guest.
func (tx *tx) restartForRepair(v *logv1.ClusterVolume) {
	vm, _ := tx.usersOf(v)
	if vm.GetPlacement().GetNodeId() != v.NodeId || isBeingRemoved(vm) {
		return
	}
	if !vm.Run || record.HasFinished(vm) || vm.Placement.Held {
		return
	}

	vm = copyVM(vm)
	vm.Placement.Starts++
	tx.putAssignment(vm, copyNode(tx.Node(v.NodeId)))
	tx.addEvent(vocab.EventVMRestartOrdered, vm.Name, v.Node, text.RestartsForRepair.With(v.Name))
}

// storeEdit stores a changed volume. If its reservations have changed, the caller must not hold a copy of their nodes.
func (tx *tx) storeEdit(e *copies.Edit) {
	if !e.IsChanged() {
		return
	}

	v := e.Volume
	old := tx.Volume(e.Volume.Name)
	was := copies.Reservations(old)
	is := copies.Reservations(v)
	all := maps.Clone(was)
	maps.Copy(all, is)
	ids := slices.Sorted(maps.Keys(all))
	for _, id := range ids {
		if n := tx.Node(id); n.GetHost() != nil && was[id] != is[id] {
			n = copyNode(n)
			record.ReserveDisk(n, is[id]-was[id])
			if is[id] == 0 { // the host must get its orders without this one
				n.Host.Revision = tx.index
				n.Host.WithdrawnRevision = tx.index
			}
			tx.putRecord(nodeKey(id), n)
		}
	}

	tx.putRecord(volumeKey(v.Name), v)
	vm, _ := tx.usersOf(v)
	for _, event := range e.Events {
		tx.addEvent(event.Type, vm.GetName(), event.Node, event.Message)
	}
}

// promoteVolumes makes the in-sync copies on a host the writers of a VM's replicated volumes.
func (tx *tx) promoteVolumes(vm *logv1.VM, node uint64) {
	for _, v := range tx.HeldVolumes(vm) {
		if copies.On(v, node).GetMirror().GetInSync() {
			e := tx.copySite().Edit(v)
			e.Promote(node)
			tx.storeEdit(e)
		}
	}
}

// followCopies adapts a VM to the hosts that have its data. A step that stores a record touches the VM again.
func (tx *tx) followCopies(vm *logv1.VM) {
	if tx.equalizeCopies(vm) || tx.recordDataHosts(vm) {
		return
	}

	host := tx.Node(vm.Placement.GetNodeId())
	if host == nil {
		return
	}
	if record.IsMigrating(vm) {
		tx.followTarget(copyVM(vm), copyNode(host))
	} else {
		tx.leaveForCopy(copyVM(vm), copyNode(host))
	}
}

// recordDataHosts stores which hosts have the data of a VM, updates its lease, and reports whether anything has changed.
func (tx *tx) recordDataHosts(old *logv1.VM) bool {
	vm := copyVM(old)
	hasOtherShares := tx.recordShares(vm)
	vm.CopyNodes = tx.copySite().CommonHosts(vm)
	if vmspec.NixBuilt(vm.Spec) && !slices.Equal(tx.copySite().PrebuildHosts(vm), vm.PreparedNodes) {
		tx.choosePrebuildHosts(vm)
	}
	if vm.Placement == nil && vm.Restore != nil && !vm.Restore.Clone { // the snapshot would tie the VM to the host that it has left
		vm, _ = tx.cancelRestore(vm, &logv1.Node{}, text.RestoreHostLeft)
	}

	hasSameHosts := slices.Equal(vm.CopyNodes, old.CopyNodes) && slices.Equal(vm.PreparedNodes, old.PreparedNodes)
	if hasSameHosts && !hasOtherShares && vm.Restore == old.Restore {
		return false
	}

	tx.putRecord(vmKey(vm.Name), vm)
	for _, id := range []uint64{vm.Placement.GetNodeId(), vm.Migration.GetOther().GetNodeId()} {
		tx.updateLease(tx.VM(vm.Name), id)
	}
	return true
}

// followTarget continues the migration of a VM once its target has all data, and aborts it if the target loses some.
// vm and source must be copies.
func (tx *tx) followTarget(vm *logv1.VM, source *logv1.Node) {
	site := tx.copySite()
	target := vm.Migration.Other
	lacksMirror := slices.ContainsFunc(site.VolumesOf(vm), func(v *logv1.ClusterVolume) bool { return copies.On(v, target.NodeId).GetMirror() == nil })
	isInSync := site.HasCopiesOn(vm, target.NodeId)
	isPreparing := vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_PREPARING

	switch {
	case !tx.hasSharesOn(vm, target.NodeId):
		tx.abortMigration(vm, nil, text.TargetLacksShare.With(target.Node))
		tx.putRecord(vmKey(vm.Name), vm)
	case site.MustLeave(vm), tx.mustAbandon(vm), lacksMirror, !isInSync && !isPreparing:
		tx.abortMigration(vm, nil, text.CopyOnTargetLost.With(target.Node))
		tx.putRecord(vmKey(vm.Name), vm)
	case isInSync && isPreparing && vm.Migration.Listening:
		vm.Migration = clone(vm.Migration)
		vm.Migration.State = logv1.MigrationState_MIGRATION_STATE_SENDING
		vm.Migration.Message = text.TargetWaits.With(target.Node)
		tx.putAssignment(vm, source)
	}
}

// leaveForCopy releases a VM from a host that it can't stay on, or orders it to leave. vm and host must be copies.
func (tx *tx) leaveForCopy(vm *logv1.VM, host *logv1.Node) {
	isAbandonDue := tx.mustAbandon(vm)
	mustLeave := tx.copySite().MustLeave(vm) || isAbandonDue
	isOff := host.Host.EpochState == logv1.EpochState_EPOCH_STATE_OFF
	mayFailOver := copies.Survives(vm) || (len(vm.CopyNodes) > 0 && isOff)

	switch {
	case tx.isFencedFor(host, vm) && (mayFailOver || mustLeave):
		tx.releasePlacement(vm, host, text.HostLost.With(host.Name))
		if host.Lost {
			tx.releaseLost(host)
		} else {
			tx.putRecord(nodeKey(host.Id), host)
		}
	case isAbandonDue:
		tx.abandon(vm, host)
	case mustLeave && !isBeingRemoved(vm) && !isUnresponsive(host):
		vm.Placement.Leaving = true
		vm.Placement.Evacuated = true
		vm.Placement.Held = false
		tx.putAssignment(vm, host)
		tx.addEvent(vocab.EventVMMoving, vm.Name, host.Name, text.LeavesFailedDisk.With())
	}
}

// isCopyingFrom takes the due steps for the replicated volumes on a drained host, and reports whether a copy is under way.
func (tx *tx) isCopyingFrom(node uint64) bool {
	tx.touchCopiesOn(node)
	tx.repairCopies()
	return slices.ContainsFunc(slices.Concat(tx.volumesOf(node), tx.copiesOf(node)), func(v *logv1.ClusterVolume) bool {
		writer, isInUse := tx.usersOf(v)
		hasSession := !isInUse || (writer != nil && v.Replication.GetEpoch() != nil)
		return v.Replication != nil && hasSession && tx.copySite().IsBeingCopied(v)
	})
}

func (tx *tx) touchCopiesOn(node uint64) {
	for _, v := range slices.Concat(tx.volumesOf(node), tx.copiesOf(node)) {
		tx.touchCopies(v)
	}
}

// editReplicated stores the replicated ones of the named volumes as change leaves them.
func (tx *tx) editReplicated(names []string, change func(*copies.Edit)) {
	for _, name := range names {
		if v := tx.Volume(name); v.GetReplication() != nil && !v.Deleting {
			e := tx.copySite().Edit(v)
			change(e)
			tx.storeEdit(e)
		}
	}
}

// observeCopy returns a replicated volume as a host's report leaves it, or nil if the report changes nothing.
func observeCopy(site copies.Site, node uint64, r *logv1.VolumeReport, revision uint64) *copies.Edit {
	v := site.Volume(r.Uid)
	if v.GetReplication() == nil {
		return nil
	}
	site.Index = max(site.Index, v.OrderRevision+1) // outside of Apply, the result must differ too
	e := site.Edit(v)
	e.Observe(node, r, revision)
	if !e.IsChanged() {
		return nil
	}
	return e
}

// replicationOrder returns the order for the copy of a volume on a host, or nil.
func (s *State) replicationOrder(v *logv1.ClusterVolume, node uint64) *logv1.ReplicationOrder {
	return s.copySite().Order(v, node, func() []*logv1.ArtifactSource {
		vm, _ := s.usersOf(v)
		return s.artifactSources(record.InputArtifacts(vm.GetSpec(), vm.GetPins()))
	})
}
