package cluster

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// specNeed returns a spec's requirements for a host, without its volumes, which have their own reservations.
func (s *State) specNeed(spec *blixardv1.VMSpec) schedule.Need {
	n := schedule.Need{
		Resources: schedule.Resources{
			MilliCPU:  uint64(spec.GetVcpus()) * 1000,
			MemoryMiB: spec.MemoryMiB(),
		},
		Require:      spec.GetRequire(),
		Nix:          vmspec.NixBuilt(spec),
		Interfaces:   vmspec.HostInterfaces(spec),
		Devices:      record.NeededDevices(spec),
		DiskFiles:    vmspec.NeedsDiskFiles(spec),
		Links:        spec.GetFlake().GetConfig().GetHostLinks(),
		BridgeHelper: spec.GetFlake().GetConfig().GetNeedsBridgeHelper(),
		Shares:       len(spec.AttachedShares()) > 0,
		Directories:  bootspec.HostPaths(spec),
	}
	for _, d := range spec.GetBoot().GetDisks() {
		if d.GetReadOnly() {
			n.DiskMiB += d.SizeMiB()
		}
	}

	for _, p := range record.HostPorts(spec) {
		n.Ports = append(n.Ports, placement.PortOf(p))
	}
	for _, nic := range spec.NetworkInterfaces() {
		network := s.Network(nic.GetNetwork())
		switch {
		case network.GetSpec().GetBridge() != "":
			n.Bridges = true
		case network != nil:
			n.Networks = append(n.Networks, network.Name)
			n.Limits = n.Limits || nic.Send != nil || nic.Receive != nil
		}
	}

	wants := vmspec.Wanted(spec)
	for _, c := range wants.List() {
		n.Wants = append(n.Wants, schedule.Want{Bit: uint64(hypervisor.Of(c)), Name: hypervisor.Name(c)})
	}
	for _, k := range vmspec.Kinds(spec, wants) {
		n.Accept = append(n.Accept, placement.ChoiceOf(k))
	}
	if len(n.Accept) == 0 { // a flake chooses its own hypervisor
		n.Accept = []schedule.Choice{{ID: int32(spec.GetHypervisor())}}
	}
	return n
}

// vmNeed returns a VM's requirements for a host, including the location and the size of its volumes.
func (s *State) vmNeed(vm *logv1.VM) schedule.Need {
	n := s.instanceNeed(vm)
	if getsNewDisksAnyway(vm) && !s.returnsToDisks(vm, n) {
		for _, v := range s.disksOf(vm) {
			n.DiskMiB += record.SparseMiB(v.Spec.SizeMib, s.bindingOvercommit(v))
		}
		return n
	}
	s.addVolumeNeeds(&n, vm, true)
	return n
}

// instanceNeed is vmNeed without the volumes. Until the spec is built, the result also covers the fallback spec.
func (s *State) instanceNeed(vm *logv1.VM) schedule.Need {
	n := s.specNeed(vm.Spec)
	n.Only = vm.Restore.GetNodeId()
	n.Replicas = s.replicaPlaces(vm)
	s.addShareNeeds(&n, vm)

	if k := hypervisor.Get(vm.GetRunner().GetHypervisor()); k != nil { // the built runner determines the hypervisor
		n.Accept = []schedule.Choice{placement.ChoiceOf(k)}
		if vm.Runner.NeedsKvm {
			n.Accept[0].KVM = true
			n.Accept[0].Name = text.RunnerWithoutCPU.With()
		}
	}

	if f := s.fallbackGeneration(vm); f != nil {
		was := s.specNeed(f.Spec)
		n.MilliCPU = max(n.MilliCPU, was.MilliCPU)
		n.MemoryMiB = max(n.MemoryMiB, was.MemoryMiB)
		n.DiskMiB = max(n.DiskMiB, was.DiskMiB)
	}
	return n
}

// emptiestFirst yields the schedulable hosts by ascending load, with their ports and devices filled
// in for n. Most hosts that don't fit n are left out.
func (s *State) emptiestFirst(n schedule.Need) iter.Seq[*schedule.Host] {
	return func(yield func(*schedule.Host) bool) {
		for id := range s.hosts.Fitting(&n) { // a call of candidates would allocate more for each create
			if !yield(s.hostFor(id, n, "")) {
				return
			}
		}
	}
}

// candidates yields the hosts with the given ids, with their ports and devices filled in for n.
func (s *State) candidates(ids iter.Seq[uint64], n schedule.Need) iter.Seq[*schedule.Host] {
	return func(yield func(*schedule.Host) bool) {
		for id := range ids {
			if !yield(s.hostFor(id, n, "")) {
				return
			}
		}
	}
}

// hostFor returns a host, with the ports and devices of n that are available to the VM uid.
func (s *State) hostFor(id uint64, n schedule.Need, uid string) *schedule.Host {
	h := placement.HostOf(s.Node(id), s.vcpuOvercommit())
	s.fillPortsAndDevices(h, n, uid)
	return h
}

// ignoreAvailability clears the states of h that only keep new VMs away.
func ignoreAvailability(h *schedule.Host) {
	h.Away = false
	h.Cordoned = false
	h.Suspect = false
	h.ShuttingDown = false
	h.Hung = false
}

// fillPortsAndDevices records in h which ports and devices of n are available to the VM uid, and which networks are not.
func (s *State) fillPortsAndDevices(h *schedule.Host, n schedule.Need, uid string) {
	s.fillTakenPorts(h, n, uid)
	s.countDevices(h, n, uid)
	s.findTakenInterfaces(h, n, uid)
	h.CutOff = slices.DeleteFunc(slices.Clone(n.Networks), func(network string) bool {
		return !s.addresses.IsCutOff(network, h.ID, s.VMByUID(uid), s.Node, isUnresponsive)
	})
}

// findTakenInterfaces notes which other VMs of a host have interfaces with the names that a VM needs.
// The script tap-up of microvm.nix would delete them.
func (s *State) findTakenInterfaces(h *schedule.Host, n schedule.Need, uid string) {
	h.Interfaces = nil
	if len(n.Interfaces) > 0 {
		h.Interfaces = map[string]string{}
	}
	for _, name := range n.Interfaces {
		s.Placed(h.ID, func(vm *logv1.VM) bool {
			if vm.Uid != uid && slices.Contains(vmspec.HostInterfaces(vm.Spec), name) {
				h.Interfaces[name] = vm.Name
			}
			return true
		})
	}
}

// fillTakenPorts adds to h.Taken the ports of n that VMs other than uid use in the host's port
// space.
func (s *State) fillTakenPorts(h *schedule.Host, n schedule.Need, uid string) {
	if len(n.Ports) == 0 {
		return
	}

	nodes := s.nodesSharingPorts(h.ID)
	for _, p := range n.Ports {
		key := &logv1.HostPort{Port: uint32(p.Number), Protocol: blixardv1.Protocol_PROTOCOL_TCP}
		if p.UDP {
			key.Protocol = blixardv1.Protocol_PROTOCOL_UDP
		}
		for i, id := range nodes {
			by, taken := s.idx.PortOwners.Get(portKey(id, key))
			if !taken || by == uid {
				continue
			}
			t := schedule.Taken{Port: p, By: s.VMByUID(by).GetName()}
			if i > 0 {
				t.Where = s.Node(id).GetName()
			}
			h.Taken = append(h.Taken, t)
			break
		}
	}
}

// chooseHost returns a host and a hypervisor for an unplaced VM.
func (s *State) chooseHost(vm *logv1.VM, n schedule.Need) (id uint64, hv int32, ok bool) {
	// A host can't take the VM while it has its standby placement.
	standby := vm.GetMigration().GetOther().GetNodeId()
	except := func(hosts iter.Seq[*schedule.Host], avoided ...uint64) iter.Seq[*schedule.Host] {
		return func(yield func(*schedule.Host) bool) {
			for h := range hosts {
				if h.ID != standby && !slices.Contains(avoided, h.ID) && !yield(h) {
					return
				}
			}
		}
	}

	if record.IsMigratingOffline(vm) { // prefer the requested host, then any except the previous one
		if wanted := s.Node(vm.Migration.Wanted); wanted != nil && placement.IsSchedulable(wanted) {
			if id, hv, ok := schedule.Choose(slices.Values([]*schedule.Host{s.hostFor(wanted.Id, n, "")}), n); ok {
				return id, hv, true
			}
		}
		previous := s.NodeByName(vm.Migration.From).GetId()
		if id, hv, ok := schedule.Choose(except(s.emptiestFirst(n), previous), n); ok {
			return id, hv, true
		}
	}

	if failed := s.failedHosts(vm); len(failed) > 0 {
		if id, hv, ok := schedule.Choose(except(s.emptiestFirst(n), failed...), n); ok {
			return id, hv, true
		}
	}

	// Prefer hosts with the Nix runner, to avoid copying it. The spread of replicas matters more.
	id, hv, ok = schedule.Choose(except(slices.Values(s.hostsWithRunner(vm, n))), n)
	if ok && len(n.Replicas) == 0 {
		return id, hv, true
	}
	return schedule.Choose(except(s.emptiestFirst(n)), n)
}

// endOffline marks the offline move of vm as completed on node. A nil node means that the VM was
// stopped first, so the move has failed.
func (tx *tx) endOffline(vm *logv1.VM, node *logv1.Node) {
	m := clone(vm.Migration)
	m.EndTime = tx.wallTime()
	m.State = logv1.MigrationState_MIGRATION_STATE_DONE
	m.To = node.GetName()
	m.Message = ""

	switch {
	case node == nil:
		m.State = logv1.MigrationState_MIGRATION_STATE_FAILED
		m.Message = text.StoppedMeanwhile.With()
	case m.Wanted != 0 && m.Wanted != node.Id:
		m.Message = text.TargetFull.With()
	}
	vm.Migration = m
}

// placeVM places a VM and reports whether it could. If not, the VM's status gives the reason. The
// copy vm is modified and stored.
func (tx *tx) placeVM(vm *logv1.VM) bool {
	if reason, message := tx.whyBlocked(vm); reason != "" {
		vm.Status = &logv1.VMStatus{Phase: logv1.Phase_PHASE_PENDING, Reason: string(reason), ChangeTime: tx.wallTime(), Message: message}
		tx.putRecord(vmKey(vm.Name), vm)
		return false
	}

	need := tx.vmNeed(vm)
	id, hv, ok := tx.chooseHost(vm, need)
	if !ok {
		vm.Status = tx.unplacedStatus(vm, need)
		tx.putRecord(vmKey(vm.Name), vm)
		return false
	}

	tx.promoteVolumes(vm, id)
	tx.replaceDisks(vm, tx.Node(id))

	node := copyNode(tx.Node(id))
	vm.Placement = &logv1.Placement{
		NodeId: id, Node: node.Name, Epoch: node.Host.Epoch,
		Incarnation: &logv1.Incarnation{Generation: tx.meta.Generation, Index: tx.index},
		Hypervisor:  blixardv1.Hypervisor(hv),
		Vcpus:       uint32(need.MilliCPU / 1000),
		MemoryMib:   need.MemoryMiB,
		DiskMib:     tx.instanceNeed(vm).DiskMiB,
		Ports:       record.HostPorts(vm.Spec),
		Devices:     tx.allocateDevices(vm.Spec, node, nil),
	}
	vm.Placement.HasDisks = tx.hasEarlierDisks(vm)
	tx.recordShares(vm)
	tx.setTargetLease(vm, vm.Placement, node)
	if record.IsMigratingOffline(vm) {
		tx.endOffline(vm, node)
	}

	vm.AssignmentRevision = tx.index
	vm.Status = &logv1.VMStatus{
		Phase: logv1.Phase_PHASE_PENDING, Reason: string(vocab.Placed), ChangeTime: tx.wallTime(),
		Message: text.PlacedUnreported.With(node.Name),
	}

	record.Reserve(node, vm.Placement)
	tx.bindVolumes(vm, node)
	node.Host.Revision = tx.index
	tx.putRecord(nodeKey(id), node)
	tx.choosePrebuildHosts(vm)
	tx.putRecord(vmKey(vm.Name), vm)
	tx.settleReservations()
	tx.addEvent(vocab.EventVMPlaced, vm.Name, node.Name, text.VMPlaced.With(node.Name))
	return true
}

// unplacedStatus returns the status of a VM for which no host was found.
func (tx *tx) unplacedStatus(vm *logv1.VM, need schedule.Need) *logv1.VMStatus {
	status := &logv1.VMStatus{
		Phase: logv1.Phase_PHASE_PENDING, Reason: string(vocab.NoHostFits), ChangeTime: tx.wallTime(),
		Message: text.NoSuitableHost.With(vm.Name),
	}
	if why := tx.whyNoHostCan(need); why != "" {
		status.Reason = string(vocab.NoHostCan)
		status.Message = why
	}
	if from := tx.Node(vm.Restore.GetNodeId()); from != nil && isUnresponsive(from) {
		status.Message = text.SnapshotHostSilent.With(vm.Restore.Name, from.Name, record.DescribeSilence(from))
	}
	return status
}

// whyBlocked returns the status of a VM that no host may take now, or "".
func (s *State) whyBlocked(vm *logv1.VM) (reason vocab.VMReason, message string) {
	if reason, message := s.whyRestoreBlocks(vm); reason != "" {
		return reason, message
	}
	return s.whyDisksBlock(vm)
}

// whyNoHostCan returns why no host could satisfy n even if it were empty. The result is "" if a host
// may fit later, or has not reported its facts yet.
func (s *State) whyNoHostCan(n schedule.Need) string {
	return s.hosts.WhyNoHostCan(&n, func(id uint64) (string, []schedule.Obstacle) {
		node := s.Node(id)
		h := placement.HostOf(node, s.vcpuOvercommit())
		h.Empty = true
		h.Used = schedule.Resources{}
		h.Devices = map[string]int{}
		for _, d := range n.Devices {
			h.Devices[d.Kind] = len(record.DevicesOfKind(node.Host.Facts.GetDevices(), d.Kind))
		}
		s.fillTakenPorts(h, n, "") // other VMs keep their ports
		s.findTakenInterfaces(h, n, "")

		mayEnd := func(o schedule.Obstacle) bool {
			if !o.Forever() {
				return true
			}
			isOtherVM := o.Kind == schedule.Ports || o.Kind == schedule.Interface
			return isOtherVM && s.VM(o.Have).GetDeleting()
		}
		return node.Name, slices.DeleteFunc(schedule.Obstacles(nil, h, n), mayEnd)
	})
}

// leaseFor returns the lease class that a VM should now have on a host.
func (s *State) leaseFor(vm *logv1.VM, node *logv1.Node) logv1.LeaseClass {
	switch {
	case s.hostCount <= 1:
		return logv1.LeaseClass_LEASE_CLASS_NONE
	case vmspec.MayOutliveShim(vm.Spec, node.GetHost().GetFacts()) || record.WaitsForHost(vm):
		return logv1.LeaseClass_LEASE_CLASS_LONG
	}
	return logv1.LeaseClass_LEASE_CLASS_SHORT
}

// leaseMs returns the length of a VM's lease in the given class, or 0 for NONE.
func (s *State) leaseMs(vm *logv1.VM, class logv1.LeaseClass) uint32 {
	switch class {
	case logv1.LeaseClass_LEASE_CLASS_SHORT:
		return cmp.Or(vm.Spec.LeaseMs(), s.meta.GetSettings().GetLeaseMs())
	case logv1.LeaseClass_LEASE_CLASS_LONG:
		return s.meta.GetSettings().GetLongLeaseMs()
	}
	return 0
}

// updateLeases recomputes the target lease of every placement, and notifies the affected hosts.
func (tx *tx) updateLeases() {
	type on struct {
		node uint64
		uid  string
	}
	var placed []on
	tx.idx.PlacedVMs.Scan(func(k string, _ struct{}) bool {
		placed = append(placed, on{binary.BigEndian.Uint64([]byte(k)), k[8:]})
		return true
	})

	for _, o := range placed {
		tx.updateLease(tx.VMByUID(o.uid), o.node)
	}
}

// updateLease recomputes the target lease of a VM's placement on a host, if there is one.
func (tx *tx) updateLease(vm *logv1.VM, id uint64) {
	p := record.PlacementOn(vm, id)
	if p == nil {
		return
	}
	node := tx.Node(id)
	class := tx.leaseFor(vm, node)
	if class == p.TargetLease && tx.leaseMs(vm, class) == p.TargetLeaseMs {
		return
	}

	vm = clone(vm)
	node = clone(node)
	tx.setTargetLease(vm, record.PlacementOn(vm, id), node)
	tx.putAssignmentOn(vm, node)
}

// setTargetLease sets the lease that p should have on node. A looser class or a longer lease takes
// effect in p immediately. A tighter one waits for the host's acknowledgement: see tightenLease.
func (s *State) setTargetLease(vm *logv1.VM, p *logv1.Placement, node *logv1.Node) {
	p.TargetLease = s.leaseFor(vm, node)
	p.TargetLeaseMs = s.leaseMs(vm, p.TargetLease)
	if p.Lease == 0 || p.Lease > p.TargetLease {
		p.Lease = p.TargetLease
	}
	p.LeaseMs = max(p.LeaseMs, p.TargetLeaseMs)
}

// tightenLease reduces the lease in p to its target, once the host reports that the VM runs under
// it. The observation must reflect the newest assignment, at revision. Otherwise an assignment still
// in flight could loosen the lease again.
func tightenLease(p *logv1.Placement, revision uint64, o *logv1.Observation) {
	if o.AssignmentRevision < revision || o.Lease < p.TargetLease {
		return
	}
	p.Lease = p.TargetLease
	if o.LeaseMs <= p.TargetLeaseMs {
		p.LeaseMs = p.TargetLeaseMs
	}
}

// putAssignment advances the assignment revision of vm and node, so that the host receives the
// change, and stores both. node may be nil.
func (tx *tx) putAssignment(vm *logv1.VM, node *logv1.Node) {
	vm.AssignmentRevision = tx.index
	tx.putRecord(vmKey(vm.Name), vm)
	if node != nil {
		node.Host.Revision = tx.index
		tx.putRecord(nodeKey(node.Id), node)
	}
}

// putAssignmentOn is like putAssignment, but node may also be the host of the standby placement.
func (tx *tx) putAssignmentOn(vm *logv1.VM, node *logv1.Node) {
	if !record.IsStandbyOn(vm, node.Id) {
		tx.putAssignment(vm, node)
		return
	}
	vm.Migration.AssignmentRevision = tx.index
	tx.putRecord(vmKey(vm.Name), vm)
	node.Host.Revision = tx.index
	tx.putRecord(nodeKey(node.Id), node)
}

// releasePlacement ends the VM's active placement and frees its resources. A VM that is being
// deleted is dropped, and any other becomes unplaced. The caller must store the modified node.
func (tx *tx) releasePlacement(vm *logv1.VM, node *logv1.Node, why string) {
	record.Release(node, vm.Placement)
	if vm.Placement.Leaving && node.Drain != nil {
		node.Drain = clone(node.Drain)
		node.Drain.Moved++
	}
	tx.failPendingSnapshots(node, vm)

	vm = copyVM(vm)
	if vm.Placement.Leaving && !vm.Deleting {
		tx.leaveDisks(vm, node)
	}
	tx.renewRemoval(vm, node)
	vm.HostLoss = lossOf(vm, node)
	vm.Placement = nil
	vm.Deallocated = !vm.Run || record.HasFinished(vm)
	if record.IsMigratingOffline(vm) && !vm.Run {
		tx.endOffline(vm, nil)
	}

	dropOldHolds(vm)
	tx.addEvent(vocab.EventVMReleased, vm.Name, node.Name, why)
	tx.retryPending() // the VM is down until it has a new host
	if vm.Deleting && vm.GetMigration().GetOther() == nil {
		tx.dropVM(vm)
		return
	}

	last := vm.Status
	vm.Status = &logv1.VMStatus{
		Phase: logv1.Phase_PHASE_PENDING, Reason: string(vocab.Released), ChangeTime: tx.wallTime(),
		Message: why,
	}
	switch {
	case vm.Deleting:
		vm.Status.Phase = logv1.Phase_PHASE_DELETING
	case !vm.Run:
		vm.Status.Phase = logv1.Phase_PHASE_STOPPED
	case record.HasFinished(vm):
		vm.Status = last
		vm.RestartMark = nil
	}
	tx.putRecord(vmKey(vm.Name), vm)
}

// placePending tries to place waiting VMs, if retryPending has asked for that. After Limits.PerEntry
// VMs it continues in the next entry, which the leader proposes if necessary.
func (tx *tx) placePending() {
	if !tx.meta.PlaceMore {
		return
	}

	var names []string
	after := string(tx.meta.PlaceAfter)
	tx.idx.PendingVMs.Ascend(after, func(k, name string) bool {
		if k == after {
			return true
		}
		names = append(names, name)
		tx.meta.PlaceAfter = []byte(k)
		return len(names) < tx.retention.PerEntry
	})

	var unmet []schedule.Need // capacity only shrinks in this loop, so a need stays unmet
	for _, name := range names {
		unmet = tx.placeWaiting(tx.VM(name), unmet)
	}

	if len(names) < tx.retention.PerEntry {
		tx.meta.PlaceMore = false
		tx.meta.PlaceAfter = nil
	}
}

// NeedsPlaceOp reports whether waiting VMs or drains have work left, which a PlaceOp continues.
func (s *State) NeedsPlaceOp() bool { return s.meta.PlaceMore || s.meta.DrainMore }

// placeWaiting places a waiting VM or updates its status. unmet lists needs that no host satisfies,
// so a need at least as large skips the search. The result is the updated list.
func (tx *tx) placeWaiting(vm *logv1.VM, unmet []schedule.Need) []schedule.Need {
	if reason, message := tx.whyBlocked(vm); reason != "" {
		if vocab.ReasonOf(vm.GetStatus()) != reason || vm.Status.Message != message {
			tx.placeVM(copyVM(vm)) // only updates the status
		}
		return unmet
	}

	need := tx.vmNeed(vm)
	isRuledOut := slices.ContainsFunc(unmet, func(other schedule.Need) bool { return need.AtLeast(&other) })
	fits := false
	if !isRuledOut {
		_, _, fits = tx.chooseHost(vm, need)
		// With a standby placement one host is excluded, so the failure proves nothing about other VMs.
		if !fits && vm.GetMigration().GetOther() == nil {
			unmet = append(unmet, need)
		}
	}

	if fits || !tx.sameObstacles(vm, need) {
		tx.placeVM(copyVM(vm))
	}
	return unmet
}

// sameObstacles reports whether the status of a waiting VM is still right.
func (s *State) sameObstacles(vm *logv1.VM, n schedule.Need) bool {
	switch st := vm.GetStatus(); vocab.ReasonOf(st) {
	case vocab.NoHostFits:
		return s.whyNoHostCan(n) == ""
	case vocab.NoHostCan:
		return s.whyNoHostCan(n) == st.GetMessage()
	}
	return false
}
