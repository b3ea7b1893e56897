package cluster

import (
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
	"github.com/blixard/blixard/vmm/mark"
)

// milliPerVCPU converts vCPUs to the scheduler's unit.
const milliPerVCPU = 1000

// specNeed returns a spec's requirements for a host, without its volumes, which have their own reservations.
func (s *State) specNeed(spec *blixardv1.VMSpec) schedule.Requirements {
	need := schedule.Requirements{
		Resources: schedule.Resources{
			MilliCPU:  uint64(bootspec.ReservedVCPUs(spec)) * milliPerVCPU,
			MemoryMiB: bootspec.ReservedMiB(spec),
			GrowthMiB: bootspec.GrowthMiB(spec),
			DiskMiB:   placementDiskMiB(spec),
		},
		Require:      spec.GetRequire(),
		CPUModel:     spec.GetCpuModel(),
		Nix:          vmspec.NixBuilt(spec),
		Interfaces:   vmspec.HostInterfaces(spec),
		Devices:      record.NeededDevices(spec),
		DiskFiles:    vmspec.NeedsDiskFiles(spec),
		Links:        spec.GetFlake().GetConfig().GetHostLinks(),
		BridgeHelper: spec.GetFlake().GetConfig().GetNeedsBridgeHelper(),
		Shares:       len(spec.AttachedShares()) > 0,
		Directories:  bootspec.HostPaths(spec),
	}

	s.addSpecNetworkNeeds(&need, spec)
	addSpecHypervisorNeeds(&need, spec)
	return need
}

// placementDiskMiB returns the disk space that a spec needs besides its volumes: its read-only disks and its scratch volumes.
// The modules count as little as their kernel: all VMs of a host share them, and a start may replace them.
func placementDiskMiB(spec *blixardv1.VMSpec) (mib uint64) {
	for _, disk := range spec.GetBoot().GetDisks() {
		if disk.GetReadOnly() && !bootspec.IsModulesDisk(spec.GetBoot(), disk) {
			mib += disk.SizeMiB()
		}
	}
	return mib + bootspec.ScratchMiB(spec)
}

// addSpecNetworkNeeds adds the ports and networks of a spec to need.
func (s *State) addSpecNetworkNeeds(need *schedule.Requirements, spec *blixardv1.VMSpec) {
	for _, port := range record.HostPorts(spec) {
		need.Ports = append(need.Ports, placement.PortOf(port))
	}

	for _, nic := range spec.NetworkInterfaces() {
		network := s.Network(nic.GetNetwork())
		switch {
		case network.GetSpec().GetBridge() != "":
			need.Bridges = true
		case network != nil:
			need.Networks = append(need.Networks, network.Name)
			if nic.Send != nil || nic.Receive != nil {
				need.Limits = true
			}
		}
	}
}

// addSpecHypervisorNeeds adds to need the capabilities that a spec requires, and the hypervisors that may run it.
func addSpecHypervisorNeeds(need *schedule.Requirements, spec *blixardv1.VMSpec) {
	wants := vmspec.Wanted(spec)
	for _, capability := range wants.List() {
		need.Wants = append(need.Wants, schedule.Capability{Bit: uint64(hypervisor.Of(capability)), Name: hypervisor.Name(capability)})
	}

	for _, kind := range vmspec.Kinds(spec, wants) {
		need.Accept = append(need.Accept, placement.ChoiceOf(kind))
	}
	if len(need.Accept) == 0 { // a flake chooses its own hypervisor
		need.Accept = []schedule.HypervisorOption{{ID: int32(spec.GetHypervisor())}}
	}
}

// vmNeed returns a VM's requirements for a host, including the location and the size of its volumes.
func (s *State) vmNeed(vm *logv1.VM) schedule.Requirements {
	need := s.instanceNeed(vm)

	// New disks can be created on any host, so only their size counts.
	if getsNewDisksAnyway(vm) && !s.returnsToDisks(vm, need) {
		for _, disk := range s.disksOf(vm) {
			need.DiskMiB += record.SparseMiB(disk.Spec.SizeMib, s.bindingOvercommit(disk))
		}
		return need
	}

	const mayMove = true
	s.addVolumeNeeds(&need, vm, mayMove)
	return need
}

// instanceNeed is vmNeed without the volumes. Until the spec is built, the result also covers the fallback spec.
func (s *State) instanceNeed(vm *logv1.VM) schedule.Requirements {
	need := s.specNeed(vm.Spec)
	need.Only = vm.Restore.GetNodeId()
	need.Replicas = s.replicaPlaces(vm)
	s.addShareNeeds(&need, vm)

	if kind := hypervisor.Get(vm.GetRunner().GetHypervisor()); kind != nil { // the built runner determines the hypervisor
		need.Accept = []schedule.HypervisorOption{placement.ChoiceOf(kind)}
		if vm.Runner.NeedsKvm {
			need.Accept[0].KVM = true
			need.Accept[0].Name = text.RunnerWithoutCPU.With()
		}
	}

	if generation := s.fallbackGeneration(vm); generation != nil {
		need.Resources = need.Max(s.specNeed(generation.Spec).Resources)
	}
	return need
}

// instanceDiskMiB returns only the disk space of instanceNeed.
func (s *State) instanceDiskMiB(vm *logv1.VM) uint64 {
	return max(placementDiskMiB(vm.Spec), placementDiskMiB(s.fallbackGeneration(vm).GetSpec()))
}

// emptiestFirst yields the schedulable hosts by ascending load, with their ports and devices filled
// in for need. Most hosts that don't fit need are left out.
func (s *State) emptiestFirst(need *schedule.Requirements) iter.Seq[*schedule.Host] {
	return func(yield func(*schedule.Host) bool) {
		for id := range s.hosts.Fitting(need) { // a call of candidates would allocate more for each create
			if !yield(s.hostFor(id, *need, "")) {
				return
			}
		}
	}
}

// Alternatives returns the host of a placed VM, and other hosts that could run the VM now. For a VM with copies, those
// are among the hosts of the copies. Otherwise they are the emptiest ones, at most limit. The caller may modify the hosts.
func (s *State) Alternatives(vm *logv1.VM, limit int) (own *schedule.Host, others []*schedule.Host) {
	need := s.instanceNeed(vm)
	own = s.hostFor(vm.Placement.NodeId, need, vm.Uid)

	hosts := s.emptiestFirst(&need)
	if len(vm.CopyNodes) > 0 {
		hosts = s.candidates(slices.Values(vm.CopyNodes), need)
	}
	for host := range hosts {
		if host.ID != own.ID && len(schedule.Obstacles(nil, host, need)) == 0 {
			others = append(others, host)
		}
		if len(others) == limit {
			break
		}
	}
	return own, others
}

// candidates yields the hosts with the given ids, with their ports and devices filled in for need.
func (s *State) candidates(ids iter.Seq[uint64], need schedule.Requirements) iter.Seq[*schedule.Host] {
	return func(yield func(*schedule.Host) bool) {
		for id := range ids {
			if !yield(s.hostFor(id, need, "")) {
				return
			}
		}
	}
}

// hostFor returns a host, with the ports and devices of need that are available to the VM uid.
func (s *State) hostFor(id uint64, need schedule.Requirements, uid string) *schedule.Host {
	host := placement.HostOf(s.Node(id), s.vcpuOvercommit())
	s.fillPortsAndDevices(host, need, uid)
	return host
}

// ignoreAvailability clears the states of h that only keep new VMs away.
func ignoreAvailability(h *schedule.Host) {
	h.Away = false
	h.Cordoned = false
	h.Suspect = false
	h.ShuttingDown = false
	h.Hung = false
}

// fillPortsAndDevices records in host which ports and devices of need are available to the VM uid, and which networks are not.
func (s *State) fillPortsAndDevices(host *schedule.Host, need schedule.Requirements, uid string) {
	s.fillTakenPorts(host, need, uid)
	s.countDevices(host, need, uid)
	s.findTakenInterfaces(host, need, uid)

	host.CutOff = slices.Clone(need.Networks)
	host.CutOff = slices.DeleteFunc(host.CutOff, func(network string) bool {
		return !s.addresses.IsCutOff(network, host.ID, s.VMByUID(uid), s.Node, isUnresponsive)
	})
}

// findTakenInterfaces notes which other VMs of a host have interfaces with the names that a VM needs.
// The script tap-up of microvm.nix would delete them.
func (s *State) findTakenInterfaces(host *schedule.Host, need schedule.Requirements, uid string) {
	host.Interfaces = nil
	if len(need.Interfaces) > 0 {
		host.Interfaces = map[string]string{}
	}

	for _, name := range need.Interfaces {
		s.Placed(host.ID, func(vm *logv1.VM) bool {
			if vm.Uid != uid && slices.Contains(vmspec.HostInterfaces(vm.Spec), name) {
				host.Interfaces[name] = vm.Name
			}
			return true
		})
	}
}

// fillTakenPorts adds to host.Taken the ports of need that VMs other than uid use in the host's port
// space.
func (s *State) fillTakenPorts(host *schedule.Host, need schedule.Requirements, uid string) {
	if len(need.Ports) == 0 {
		return
	}

	nodes := s.nodesSharingPorts(host.ID)
	for _, port := range need.Ports {
		hostPort := &logv1.HostPort{Port: uint32(port.Number), Protocol: blixardv1.Protocol_PROTOCOL_TCP}
		if port.UDP {
			hostPort.Protocol = blixardv1.Protocol_PROTOCOL_UDP
		}

		for _, id := range nodes {
			owner, isTaken := s.idx.PortOwners.Get(portKey(id, hostPort))
			if !isTaken || owner == uid {
				continue
			}

			taken := schedule.Taken{Port: port, By: s.VMByUID(owner).GetName()}
			if id != host.ID {
				taken.Where = s.Node(id).GetName()
			}
			host.Taken = append(host.Taken, taken)
			break // one owner is reason enough
		}
	}
}

// chooseHost returns a host and a hypervisor for an unplaced VM. It tries the preferred hosts first.
func (s *State) chooseHost(vm *logv1.VM, need schedule.Requirements) (id uint64, kind int32, ok bool) {
	// An offline move prefers the requested host, then any except the previous one.
	if record.IsMigratingOffline(vm) {
		wanted := s.Node(vm.Migration.Wanted)
		if wanted != nil && placement.IsSchedulable(wanted) {
			if id, kind, ok := chooseOnlyHost(s.hostFor(wanted.Id, need, ""), need); ok {
				return id, kind, true
			}
		}

		previous := s.NodeByName(vm.Migration.From).GetId()
		others := hostsOpenTo(vm, s.emptiestFirst(&need), previous)
		if id, kind, ok := schedule.Choose(others, &need); ok {
			return id, kind, true
		}
	}

	// A host on which the VM has lately failed to start is the last resort.
	avoided := s.failedHosts(vm)
	if s.variant != nil {
		avoided = append(avoided, s.variant.AvoidedHosts...)
	}
	if len(avoided) > 0 {
		others := hostsOpenTo(vm, s.emptiestFirst(&need), avoided...)
		if id, kind, ok := schedule.Choose(others, &need); ok {
			return id, kind, true
		}
	}

	// Prefer hosts with the Nix runner, to avoid copying it. The spread of replicas matters more.
	hasReplicas := len(need.Replicas) > 0
	if vmspec.NixBuilt(vm.Spec) && !hasReplicas {
		withRunner := slices.Values(s.hostsWithRunner(vm, need))
		if id, kind, ok := schedule.Choose(hostsOpenTo(vm, withRunner), &need); ok {
			return id, kind, true
		}
	}

	all := hostsOpenTo(vm, s.emptiestFirst(&need))
	return schedule.Choose(all, &need)
}

// hostsOpenTo yields hosts without the avoided ones, and without the host of the VM's standby placement, which
// can't take the VM until that placement is released.
func hostsOpenTo(vm *logv1.VM, hosts iter.Seq[*schedule.Host], avoided ...uint64) iter.Seq[*schedule.Host] {
	standby := vm.GetMigration().GetOther().GetNodeId()
	if standby == 0 && len(avoided) == 0 {
		return hosts
	}

	return func(yield func(*schedule.Host) bool) {
		for host := range hosts {
			if host.ID == standby || slices.Contains(avoided, host.ID) {
				mark.ReachIf(host.ID == standby, "placement: a host still has the other end of a move")
				continue
			}
			if !yield(host) {
				return
			}
		}
	}
}

// chooseOnlyHost is schedule.Choose with a single candidate.
func chooseOnlyHost(host *schedule.Host, need schedule.Requirements) (id uint64, kind int32, ok bool) {
	return schedule.Choose(slices.Values([]*schedule.Host{host}), &need)
}

// endOffline marks the offline move of vm as completed on node. A nil node means that the VM was
// stopped first, so the move has failed.
func (tx *tx) endOffline(vm *logv1.VM, node *logv1.Node) {
	migration := clone(vm.Migration)
	migration.EndTime = tx.wallTime()
	migration.State = logv1.MigrationState_MIGRATION_STATE_DONE
	migration.To = node.GetName()
	migration.Message = ""

	switch {
	case node == nil:
		mark.Reach("placement: a VM is stopped between the hosts of an offline move")
		migration.State = logv1.MigrationState_MIGRATION_STATE_FAILED
		migration.Message = text.StoppedMeanwhile.With()
	case migration.Wanted != 0 && migration.Wanted != node.Id:
		migration.Message = text.TargetFull.With()
	}
	vm.Migration = migration
}

// placeVM places a VM and reports whether it could. If not, the VM's status gives the reason. The
// copy vm is modified and stored.
func (tx *tx) placeVM(vm *logv1.VM) bool {
	if reason, message := tx.whyBlocked(vm); reason != "" {
		vm.Status = tx.pendingVMStatus(reason, message)
		tx.putRecord(vmKey(vm.Name), vm)
		return false
	}

	need := tx.vmNeed(vm)
	id, kind, fits := tx.chooseHost(vm, need)
	if !fits {
		vm.Status = tx.unplacedStatus(vm, need)
		tx.putRecord(vmKey(vm.Name), vm)
		return false
	}

	tx.promoteVolumes(vm, id)
	tx.orphanReplacedOn(vm, id)
	tx.replaceDisks(vm, tx.Node(id))
	node := copyNode(tx.Node(id))

	vm.Placement = &logv1.Placement{
		NodeId:      id,
		Node:        node.Name,
		Epoch:       node.Host.Epoch,
		Incarnation: &logv1.Incarnation{Generation: tx.meta.Generation, Index: tx.index},
		Hypervisor:  blixardv1.Hypervisor(kind),
		Vcpus:       uint32(need.MilliCPU / milliPerVCPU),
		MemoryMib:   need.MemoryMiB,
		GrowthMib:   need.GrowthMiB,
		DiskMib:     tx.instanceDiskMiB(vm), // the volumes have their own reservations
		Ports:       record.HostPorts(vm.Spec),
		Devices:     tx.allocateDevices(vm.Spec, node, nil),
	}
	vm.AwaitsRestoredDisks = false
	vm.Placement.HasDisks = tx.hasEarlierDisks(vm)
	tx.recordShares(vm)
	tx.setTargetLease(vm, vm.Placement, node)

	if record.IsMigratingOffline(vm) {
		tx.endOffline(vm, node)
	}
	vm.Status = tx.pendingVMStatus(vocab.Placed, text.PlacedUnreported.With(node.Name))

	record.Reserve(node, vm.Placement)
	tx.bindVolumes(vm, node)
	tx.putRecord(nodeKey(id), node)

	tx.putRecord(vmKey(vm.Name), vm)
	tx.settleReservations()
	tx.addEvent(vocab.EventVMPlaced, vm.Name, node.Name, text.VMPlaced.With(node.Name))
	return true
}

// pendingVMStatus returns a new status with the phase PENDING.
func (tx *tx) pendingVMStatus(reason vocab.VMReason, message string) *logv1.VMStatus {
	return &logv1.VMStatus{
		Phase:      logv1.Phase_PHASE_PENDING,
		Reason:     string(reason),
		Message:    message,
		ChangeTime: tx.wallTime(),
	}
}

// unplacedStatus returns the status of a VM for which no host was found.
func (tx *tx) unplacedStatus(vm *logv1.VM, need schedule.Requirements) *logv1.VMStatus {
	status := tx.pendingVMStatus(vocab.NoHostFits, text.NoSuitableHost.With(vm.Name))
	if why := tx.whyNoHostCan(need); why != "" {
		status.Reason = string(vocab.NoHostCan)
		status.Message = why
	}

	snapshotHost := tx.Node(vm.Restore.GetNodeId())
	if snapshotHost != nil && isUnresponsive(snapshotHost) {
		status.Message = text.SnapshotHostSilent.With(vm.Restore.Name, snapshotHost.Name, record.DescribeSilence(snapshotHost))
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

// whyNoHostCan returns why no host could satisfy need even if it were empty. The result is "" if a host
// may fit later, or has not reported its facts yet.
func (s *State) whyNoHostCan(need schedule.Requirements) string {
	return s.hosts.WhyNoHostCan(&need, func(id uint64) (string, []schedule.Obstacle) {
		node := s.Node(id)
		obstacles := schedule.Obstacles(nil, s.emptiedHost(node, need), need)
		return node.Name, slices.DeleteFunc(obstacles, s.obstacleMayEnd)
	})
}

// emptiedHost returns a host as if all its resources and devices were free. Other VMs keep their ports and interfaces.
func (s *State) emptiedHost(node *logv1.Node, need schedule.Requirements) *schedule.Host {
	host := placement.HostOf(node, s.vcpuOvercommit())
	host.Empty = true
	host.Used = schedule.Resources{}

	host.Devices = map[string]int{}
	for _, device := range need.Devices {
		host.Devices[device.Kind] = len(record.DevicesOfKind(node.Host.Facts.GetDevices(), device.Kind))
	}

	s.fillTakenPorts(host, need, "")
	s.findTakenInterfaces(host, need, "")
	return host
}

// obstacleMayEnd reports whether waiting can remove an obstacle. A port or an interface becomes free if the VM
// that has it is being deleted.
func (s *State) obstacleMayEnd(obstacle schedule.Obstacle) bool {
	if !obstacle.IsUnresolvable() {
		return true
	}

	isOtherVM := obstacle.Kind == schedule.Ports || obstacle.Kind == schedule.Interface
	return isOtherVM && s.VM(obstacle.Have).GetDeleting()
}

// leaseFor returns the lease class that a VM should now have on a host.
func (s *State) leaseFor(vm *logv1.VM, node *logv1.Node) logv1.LeaseClass {
	switch {
	case s.hostCount <= 1: // the VM can start nowhere else
		return logv1.LeaseClass_LEASE_CLASS_NONE
	case vmspec.MayOutliveShim(vm.Spec, node.GetHost().GetFacts()) || record.WaitsForHost(vm):
		return logv1.LeaseClass_LEASE_CLASS_LONG
	}
	return logv1.LeaseClass_LEASE_CLASS_SHORT
}

// leaseMs returns the length of a VM's lease on a host in the given class, or 0 for NONE.
func (s *State) leaseMs(vm *logv1.VM, node *logv1.Node, class logv1.LeaseClass) uint32 {
	switch class {
	case logv1.LeaseClass_LEASE_CLASS_SHORT:
		facts := node.GetHost().GetFacts()
		leaseMs := record.ShortLeaseMs(s.meta.GetSettings(), vm.Spec, facts)

		// An instance keeps the on_lease_end with which it was started.
		if vm.Spec.LeaseMs() == 0 && !record.Suspends(s.startedSpec(vm), facts) {
			return max(leaseMs, record.CautiousLeaseMs)
		}
		return leaseMs
	case logv1.LeaseClass_LEASE_CLASS_LONG:
		return s.meta.GetSettings().GetLongLeaseMs()
	}
	return 0
}

// updateLeases recomputes the target lease of every placement, and notifies the affected hosts.
func (tx *tx) updateLeases() {
	type vmOnNode struct {
		uid  string
		node uint64
	}

	// The placements are listed first, because updateLease changes the index.
	var placed []vmOnNode
	tx.idx.PlacedVMs.Scan(func(key string, _ struct{}) bool {
		const nodeBytes = 8 // see sortKey
		node := binary.BigEndian.Uint64([]byte(key[:nodeBytes]))
		placed = append(placed, vmOnNode{uid: key[nodeBytes:], node: node})
		return true
	})

	for _, entry := range placed {
		tx.updateLease(tx.VMByUID(entry.uid), entry.node)
	}
}

// updateLease recomputes the target lease of a VM's placement on a host, if there is one.
func (tx *tx) updateLease(vm *logv1.VM, id uint64) {
	placed := record.PlacementOn(vm, id)
	if placed == nil {
		return
	}

	tx.runTask(task{kind: LeaseTask, vm: vm.Name}, func() {
		node := tx.Node(id)
		class := tx.leaseFor(vm, node)
		if class == placed.TargetLease && tx.leaseMs(vm, node, class) == placed.TargetLeaseMs {
			return
		}

		vm = clone(vm)
		tx.setTargetLease(vm, record.PlacementOn(vm, id), node)
		tx.putRecord(vmKey(vm.Name), vm)
	})
}

// setTargetLease sets the lease that p should have on node. A looser class or a longer lease takes
// effect in p immediately. A tighter one waits for the host's acknowledgement: see tightenLease.
func (s *State) setTargetLease(vm *logv1.VM, p *logv1.Placement, node *logv1.Node) {
	p.TargetLease = s.leaseFor(vm, node)
	p.TargetLeaseMs = s.leaseMs(vm, node, p.TargetLease)

	// The classes ascend from the loosest to the tightest.
	isNew := p.Lease == logv1.LeaseClass_LEASE_CLASS_UNSPECIFIED
	if isNew || p.TargetLease < p.Lease {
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

// putVMAndHost stores a VM, and its host with the changed reservations.
func (tx *tx) putVMAndHost(vm *logv1.VM, host *logv1.Node) {
	tx.putRecord(vmKey(vm.Name), vm)
	tx.putRecord(nodeKey(host.Id), host)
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
	hostLoss := lossOf(vm, node)
	hasNeverRun := vm.Placement.UnlessRun && node.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE // its host has confirmed that
	if !hasNeverRun && tx.interruptOneOff(vm, why) {
		tx.deleteAfterEnd(vm)
	}

	isMoving := vm.Placement.Leaving && !vm.Deleting
	if isMoving {
		tx.leaveDisks(vm, node)
	}

	if isUnresponsive(node) {
		tx.forgetLostBuilds(vm, node.Id)
	}
	tx.withdrawKernel(vm)
	vm.HostLoss = hostLoss
	vm.Placement = nil
	vm.Deallocated = !vm.Run || record.HasFinished(vm)
	if record.IsMigratingOffline(vm) && vm.Deallocated {
		tx.endOffline(vm, nil)
	}

	dropOldHolds(vm)
	tx.addEvent(vocab.EventVMReleased, vm.Name, node.Name, why)
	tx.retryPending() // the VM is down until it has a new host

	// A deleted VM disappears with the last of its two placements.
	if vm.Deleting && vm.GetMigration().GetOther() == nil {
		tx.dropVM(vm)
		return
	}

	tx.setReleasedStatus(vm, why)
	tx.putRecord(vmKey(vm.Name), vm)
}

// setReleasedStatus sets the status of a VM that has just lost its placement. The caller must store the modified vm.
func (tx *tx) setReleasedStatus(vm *logv1.VM, why string) {
	status := tx.pendingVMStatus(vocab.Released, why)
	switch {
	case vm.Deleting:
		status.Phase = logv1.Phase_PHASE_DELETING
	case !vm.Run:
		status.Phase = logv1.Phase_PHASE_STOPPED
	case record.HasFinished(vm): // the status keeps showing how the VM has ended
		vm.RestartMark = nil
		return
	}
	vm.Status = status
}

// placePending tries to place waiting VMs, if retryPending has asked for that. After Limits.PerEntry
// VMs it continues in the next entry, which the leader proposes if necessary.
func (tx *tx) placePending() {
	if !tx.meta.PlaceMore {
		return
	}

	var names []string
	after := string(tx.meta.PlaceAfter)
	tx.idx.PendingVMs.Ascend(after, func(key, name string) bool {
		if key == after { // the previous entry has tried this VM
			return true
		}
		names = append(names, name)
		tx.meta.PlaceAfter = []byte(key)
		return len(names) < tx.retention.PerEntry
	})

	var unmet []schedule.Requirements // capacity only shrinks in this loop, so a need stays unmet
	for _, name := range names {
		tx.runTask(task{kind: PlacementTask, vm: name}, func() { unmet = tx.placeWaiting(tx.VM(name), unmet) })
	}

	isPassComplete := len(names) < tx.retention.PerEntry
	if isPassComplete {
		tx.meta.PlaceMore = false
		tx.meta.PlaceAfter = nil
	}
}

// NeedsPlaceOp reports whether waiting VMs or drains have work left, which a PlaceOp continues.
func (s *State) NeedsPlaceOp() bool { return s.meta.PlaceMore || s.meta.DrainMore }

// placeWaiting places a waiting VM or updates its status. unmet lists needs that no host satisfies,
// so a need at least as large skips the search. The result is the updated list.
func (tx *tx) placeWaiting(vm *logv1.VM, unmet []schedule.Requirements) []schedule.Requirements {
	if reason, message := tx.whyBlocked(vm); reason != "" {
		isStatusCurrent := vocab.ReasonOf(vm.GetStatus()) == reason && vm.Status.Message == message
		if !isStatusCurrent {
			tx.placeVM(copyVM(vm)) // only updates the status
		}
		return unmet
	}

	need := tx.vmNeed(vm)
	isRuledOut := slices.ContainsFunc(unmet, func(other schedule.Requirements) bool { return need.AtLeast(&other) })
	mark.ReachIf(isRuledOut, "placement: a waiting VM needs at least as much as one that has found no host")
	fits := false
	if !isRuledOut {
		_, _, fits = tx.chooseHost(vm, need)

		// With a standby placement one host is excluded, so the failure proves nothing about other VMs.
		if !fits && vm.GetMigration().GetOther() == nil {
			unmet = append(unmet, need)
		}
	}

	// If no host fits, placeVM only updates the status.
	if fits || !tx.sameObstacles(vm, need) {
		tx.placeVM(copyVM(vm))
	}
	return unmet
}

// sameObstacles reports whether the status of a waiting VM is still right.
func (s *State) sameObstacles(vm *logv1.VM, need schedule.Requirements) bool {
	status := vm.GetStatus()
	switch vocab.ReasonOf(status) {
	case vocab.NoHostFits:
		return s.whyNoHostCan(need) == ""
	case vocab.NoHostCan:
		return s.whyNoHostCan(need) == status.GetMessage()
	}
	return false
}
