package cluster

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/lifecycle"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A host gets a part of its desired state only if that part has a newer revision. An operation does not raise these
// revisions. It changes records, and this file compares the desired states before and after the entry:
//
//	desired state         its revision
//	an assignment         VM.assignment_revision or Migration.assignment_revision, and HostState.revision
//	a volume's files      ClusterVolume.desired_revision, and HostState.withdrawn_revision if a file loses its record
//	store paths to keep   HostState.root_revision
//	snapshots to keep     HostState.snapshot_revision
//
// Only the desired states that depend on a written record are compared. If one begins to depend on another kind
// of record, add that to noteWrite. The simulator's checker "deltas" finds an omission.
//
// A host answers each new revision with a report. So a decision that needs a new report of an unchanged desired state
// sets the revision itself.

// outdated lists what may need a new revision because of an entry's writes.
type outdated struct {
	vms, volumes []string // uids, with repetitions
	hosts        map[uint64]hostLists
}

// hostLists is a set of the revisions in HostState.
type hostLists uint8

const (
	assignmentList hostLists = 1 << iota
	volumeList
	rootList
	snapshotList
)

func (o *outdated) addHost(id uint64, lists hostLists) {
	if o.hosts == nil {
		o.hosts = map[uint64]hostLists{}
	}
	o.hosts[id] |= lists
}

// noteWrite notes the desired states that depend on a record which has changed from old to next. Either may be nil.
func (tx *tx) noteWrite(old, next proto.Message) {
	tx.noteRootUser(old, next)
	for _, version := range []proto.Message{old, next} {
		switch version := version.(type) {
		case *logv1.VM:
			tx.noteVM(version)
		case *logv1.ClusterVolume:
			tx.noteVolume(version)
		}
	}

	switch next := next.(type) {
	case *logv1.VMSnapshot:
		tx.noteSnapshot(versionsAs[*logv1.VMSnapshot](old, next))
	case *logv1.BackupConfig:
		was, _ := old.(*logv1.BackupConfig)
		isSame := was != nil && was.Disabled == next.Disabled && was.Settings.GetSchedule() == next.Settings.GetSchedule()
		if !isSame { // see VolumeConfig.backed_up
			tx.VMs("", func(vm *logv1.VM) bool {
				tx.noteVM(vm)
				return true
			})
		}
	}

	was, now := versionsAs[*logv1.Node](old, next)
	tx.noteSourceNode(was, now)
	if was != nil {
		tx.noteNode(was, now)
	}
}

// noteSourceNode notes the VMs whose assignments have the address of a node as their source. Either version may be nil.
func (tx *tx) noteSourceNode(old, next *logv1.Node) {
	isSame := old.GetName() == next.GetName() && old.GetAddress() == next.GetAddress() && old.GetLost() == next.GetLost()
	if isSame {
		return
	}

	for _, name := range []string{old.GetName(), next.GetName()} {
		for vm := range Find[*logv1.VM](tx.State, "", index.FromSource(name)) {
			tx.noteVM(vm)
		}
	}
}

// noteVM notes a VM, and the replicated volumes whose mirrors fetch its images.
func (tx *tx) noteVM(vm *logv1.VM) {
	tx.outdated.vms = append(tx.outdated.vms, vm.Uid)
	for _, hold := range vm.Volumes {
		if _, isReplicated := tx.idx.Replicated.Get(hold.Volume); isReplicated {
			tx.outdated.volumes = append(tx.outdated.volumes, hold.Uid)
		}
	}
}

// noteVolume notes a volume, and the VMs whose assignments describe it.
func (tx *tx) noteVolume(volume *logv1.ClusterVolume) {
	tx.outdated.volumes = append(tx.outdated.volumes, volume.Uid)
	if volume.Owner != "" {
		tx.outdated.vms = append(tx.outdated.vms, volume.Owner)
	}
	for user := range tx.VolumeUses(volume.Uid) {
		tx.outdated.vms = append(tx.outdated.vms, user.Uid)
	}
}

// noteSnapshot notes the VM whose assignment requests a snapshot, and the host that keeps it. old may be nil.
func (tx *tx) noteSnapshot(old, next *logv1.VMSnapshot) {
	if old.GetState() == next.State {
		return
	}

	tx.outdated.vms = append(tx.outdated.vms, next.VmUid)
	if next.State != logv1.SnapshotState_SNAPSHOT_STATE_READY { // the list has had it since its request
		tx.outdated.addHost(next.NodeId, snapshotList|assignmentList)
	}
}

// noteNode notes the desired states that tell other hosts how to reach a node. next may be nil.
func (tx *tx) noteNode(old, next *logv1.Node) {
	if old.Host.GetEpoch() != next.GetHost().GetEpoch() {
		tx.outdated.addHost(old.Id, assignmentList)
	}

	hasSameAddress := next != nil && old.Address == next.Address && old.Lost == next.Lost
	hasSameLiveness := old.Host.GetSuspect() == next.GetHost().GetSuspect() && old.Host.GetEpochState() == next.GetHost().GetEpochState()
	isStillHost := (old.Host != nil) == (next.GetHost() != nil)
	if hasSameAddress && hasSameLiveness && isStillHost {
		return
	}

	for _, volume := range tx.copiesOf(old.Id) {
		tx.noteVolume(volume)
	}
	tx.noteRootsOf(old.Id)

	// The node may be the other end of a move.
	if !hasSameAddress {
		for vm := range Find[*logv1.VM](tx.State, "", index.CallsPeers) {
			tx.noteVM(vm)
		}
	}
}

// raiseRevisions gives this entry's revision to each noted volume and assignment that has changed. It stores no node.
func (tx *tx) raiseRevisions() {
	if tx.meta.Settings.GetCatchUpMib() != tx.before.meta.Settings.GetCatchUpMib() {
		for _, name := range tx.idx.Replicated.Keys() {
			tx.noteVolume(tx.Volume(name))
		}
	}

	// The volumes come first, because assignments contain their revisions.
	for _, uid := range sortedSet(tx.outdated.volumes) {
		tx.reviseVolume(tx.before.VolumeByUID(uid), tx.VolumeByUID(uid))
	}
	for _, uid := range sortedSet(tx.outdated.vms) {
		tx.reviseAssignments(tx.before.VMByUID(uid), tx.VMByUID(uid))
	}
	tx.outdated.volumes = nil
	tx.outdated.vms = nil
}

// reviseResult gives the changed VM or volume in a response its new revisions. A client then sees that the
// host has yet to acknowledge its request.
func (tx *tx) reviseResult(resp *logv1.Response) {
	result := resultOf(resp)
	if result == nil || result.GetRevision() != tx.index || isOnlyValidated(tx.cmd) {
		return
	}

	tx.raiseRevisions()
	if vm := tx.VMByUID(resp.GetVm().GetUid()); vm != nil {
		resp.Result = &logv1.Response_Vm{Vm: vm}
	}

	// A deletion may continue under another name, which its user has never seen.
	if volume := tx.VolumeByUID(resp.GetVolume().GetUid()); volume != nil && volume.Name == resp.GetVolume().Name {
		resp.Result = &logv1.Response_Volume{Volume: volume}
	}
}

func sortedSet(list []string) []string {
	slices.Sort(list)
	return slices.Compact(list)
}

// differs returns the result of a comparison, or true if that panics. A fence must not fail because the assignment of
// one VM can't be built. The Grant then has the same bug, and raises the alert.
func differs(compare func() bool) bool {
	result := true
	Catch("revisions", func() { result = compare() })
	return result
}

// reviseVolume compares two versions of a volume. Either may be nil.
func (tx *tx) reviseVolume(old, volume *logv1.ClusterVolume) {
	oldHosts := lifecycle.Hosts(old)
	hosts := lifecycle.Hosts(volume)
	for _, id := range oldHosts {
		if !slices.Contains(hosts, id) {
			tx.outdated.addHost(id, volumeList)
		}
	}

	isChangedOn := func(id uint64) bool {
		return !slices.Contains(oldHosts, id) ||
			differs(func() bool { return !logv1.Equal(tx.before.desiredVolumeOn(old, id), tx.desiredVolumeOn(volume, id)) })
	}
	if volume.GetDesiredRevision() == tx.index || !slices.ContainsFunc(hosts, isChangedOn) {
		return
	}

	volume = logv1.Shallow(volume)
	volume.DesiredRevision = tx.index
	volume.Revision = tx.index
	tx.amendRecord(volumeKey(volume.Name), volume)
	tx.noteVolume(volume)
}

// reviseAssignments compares the assignments of two versions of a VM. Either may be nil.
func (tx *tx) reviseAssignments(old, vm *logv1.VM) {
	for _, side := range sidesOf(vm) {
		if side.p == nil {
			continue
		}

		id := side.p.NodeId
		if side.revision != tx.index {
			if !differs(func() bool { return tx.needsNewAssignment(old, vm, id) }) {
				continue
			}
			vm = tx.withNewAssignment(vm, id)
			tx.amendRecord(vmKey(vm.Name), vm)
		}
		tx.outdated.addHost(id, assignmentList)
	}
}

// needsNewAssignment reports whether a host on which vm has a placement must get its assignment again. old may be nil.
func (tx *tx) needsNewAssignment(old, vm *logv1.VM, host uint64) bool {
	oldPlacement := record.PlacementOn(old, host)
	if oldPlacement == nil || oldPlacement.Epoch != record.PlacementOn(vm, host).Epoch {
		return true
	}

	// The assignment may not show a request. If a user stops a VM that a drain has stopped, for example, only
	// the host's next report releases its memory.
	if vm.Placement.GetNodeId() == host && requestsOf(old) != requestsOf(vm) {
		return true
	}

	// observeStandby has ignored the acknowledgement of the removal while files were left.
	staysStandby := record.IsMigrationStandbyOn(old, host) && record.IsMigrationStandbyOn(vm, host)
	if staysStandby && tx.before.awaitsCleanup(old) && !tx.awaitsCleanup(vm) {
		return true
	}

	return !record.SameAssignment(host, tx.before.assignmentFor(old, host), tx.assignmentFor(vm, host))
}

// acknowledgedRequests are the parts of a VM for whose acknowledgement the cluster or a client waits.
type acknowledgedRequests struct {
	run, paused, deleting, leaving, held bool
	specGeneration, finishedRun          uint32
}

func requestsOf(vm *logv1.VM) acknowledgedRequests {
	return acknowledgedRequests{
		run:            vm.Run,
		paused:         vm.Paused,
		deleting:       vm.Deleting,
		leaving:        vm.Placement.GetLeaving(),
		held:           vm.Placement.GetHeld(),
		specGeneration: vm.SpecGeneration,
		finishedRun:    vm.FinishedRun,
	}
}

// withNewAssignment returns a copy of a VM whose assignment for a host has the revision of this entry.
func (tx *tx) withNewAssignment(vm *logv1.VM, host uint64) *logv1.VM {
	vm = logv1.Shallow(vm)
	vm.Revision = tx.index
	if record.IsMigrationStandbyOn(vm, host) {
		vm.Migration = logv1.Shallow(vm.Migration)
		vm.Migration.AssignmentRevision = tx.index
	} else {
		vm.AssignmentRevision = tx.index
	}
	return vm
}

// raiseHostRevisions is the last step of an entry, when nobody holds a copy of a node.
func (tx *tx) raiseHostRevisions() {
	for _, id := range slices.Sorted(maps.Keys(tx.outdated.hosts)) {
		if tx.Node(id).GetHost() == nil {
			continue
		}

		node := copyNode(tx.Node(id))
		node.Revision = tx.index
		raise := func(list hostLists, revision *uint64) {
			if tx.outdated.hosts[id]&list != 0 {
				*revision = tx.index
			}
		}
		raise(assignmentList, &node.Host.Revision)
		raise(volumeList, &node.Host.WithdrawnRevision)
		raise(rootList, &node.Host.RootRevision)
		raise(snapshotList, &node.Host.SnapshotRevision)
		tx.amendRecord(nodeKey(id), node)
	}
}

// amendRecord stores a record without the consequences of putRecord. If the entry has written the record already, its
// last write is replaced, so that the log does not get the record twice.
func (tx *tx) amendRecord(key string, next proto.Message) {
	earlier := tx.dirty
	tx.storeRecord(key, next)

	for i := len(earlier) - 1; i >= 0 && earlier[i].Index == tx.index; i-- {
		if earlier[i].Key == key {
			earlier[i].Record = next
			earlier[i].value = nil
			tx.dirty = earlier
			return
		}
	}
}
