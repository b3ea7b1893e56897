package check

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// capacityChecker checks at every index that the VMs on a host fit the real machine. The checker keeps
// its own sums, which must equal the allocation in the state.
//
// A VM is deallocated only while it must not run, has no process on its machine, and no earlier request can still start it.
// A start is refused only if the host lacks something.
//
// The files that a restored cluster finds exist already, so they may exceed a disk. Nothing else may then add to it.
type capacityChecker struct {
	vms          map[string]reservation // by name
	used         map[uint64]reservation // by node
	touchedNodes []uint64               // nodes that the entry has touched
	touchedVMs   []string               // VMs that the step has touched
	// since has the oldest spec generation that each incarnation has had.
	since map[incarnation]uint32
	// ended has the records of each VM while it was deallocated, by uid. No earlier spec runs, except as a fallback.
	ended map[string][]*logv1.VM
	// lastRun has the revision of the last assignment that lets each VM run, by uid.
	lastRun map[string]uint64
	// lastDisk has the MiB of each node at its last check.
	lastDisk map[uint64]uint64
}

type incarnation struct {
	uid   string
	index uint64 // one entry may place many
}

// reservation is the reservation of one VM on a node, or the sum for a node.
type reservation struct {
	node                                 uint64
	vcpus, memoryMiB, growthMiB, diskMiB uint64
	vms                                  uint64
}

func (ck *capacityChecker) subscribe(w *env) {
	w.eachGeneration(func() {
		*ck = capacityChecker{
			since:    map[incarnation]uint32{},
			ended:    map[string][]*logv1.VM{},
			lastRun:  map[string]uint64{},
			lastDisk: map[uint64]uint64{},
		}
	})
	on(w, func(e world.GuestStarted) { w.checkAllocated(e.Guest) })
	on(w, func(world.EntryApplied) { ck.onEntry(w, &w.Newest) })
	on(w, func(e world.StateFollowed) { ck.checkReservations(w, e.State) })
	on(w, func(e world.StateLoaded) { ck.loadState(w, &w.Newest, e.State) })
}

func (r reservation) plus(other reservation) reservation {
	r.vcpus += other.vcpus
	r.memoryMiB += other.memoryMiB
	r.growthMiB += other.growthMiB
	r.diskMiB += other.diskMiB
	r.vms += other.vms
	return r
}

func (r reservation) minus(other reservation) reservation {
	r.vcpus -= other.vcpus
	r.memoryMiB -= other.memoryMiB
	r.growthMiB -= other.growthMiB
	r.diskMiB -= other.diskMiB
	r.vms -= other.vms
	return r
}

// onEntry checks every node that one entry has touched.
func (ck *capacityChecker) onEntry(w *env, latest *newest.State) {
	ck.touchedNodes = append(ck.touchedNodes[:0], latest.ChangedNodes...)
	for _, change := range latest.ChangedVMs {
		ck.trackVM(change.Name, change.New)
		ck.touchedVMs = append(ck.touchedVMs, change.Name)
		if vm := latest.VMs[change.Name]; vm.GetDeallocated() {
			ck.checkDeallocated(w, latest, vm)
		}
		ck.checkPendingStart(w, change.Old, change.New)
	}

	for _, id := range ck.touchedNodes {
		ck.checkNode(w, latest, id)
	}
}

const (
	releasedEarly    = "only a VM that has ended is deallocated"
	accountedAsAsked = "what is accounted is what was asked"
)

func (ck *capacityChecker) checkDeallocated(w *env, latest *newest.State, vm *logv1.VM) {
	w.CountEvent("Deallocated")
	ck.ended[vm.Uid] = append(ck.ended[vm.Uid], vm)

	if vm.Run && vm.FinishedRun != vm.RunGeneration {
		w.FailRun(releasedEarly, "index %d: %s is to run, and reserves nothing", latest.Index, vm.Name)
	}

	placement := vm.Placement
	reservesResources := fit.Accounted(placement) != fit.Size{} || len(placement.GetPorts()) > 0
	if reservesResources {
		w.FailRun(accountedAsAsked, "index %d: %s is deallocated, and has the placement %v", latest.Index, vm.Name, placement)
	}

	for _, guest := range w.RunningGuests[vm.Uid] {
		w.checkAllocated(guest)
	}
}

// checkPendingStart checks that the report which deallocates a VM is not older than its last start. Otherwise only
// the timing of the host decides whether a guest runs without resources. Each record may be nil.
func (ck *capacityChecker) checkPendingStart(w *env, old, vm *logv1.VM) {
	if vm.GetRun() && vm.FinishedRun != vm.RunGeneration {
		ck.lastRun[vm.Uid] = vm.AssignmentRevision
	}

	status := vm.GetStatus()
	isReported := isSamePlacement(old, vm) && status.GetSequence() > old.Status.GetSequence()
	if !isReported || old.Deallocated || !vm.Deallocated {
		return
	}
	if start := ck.lastRun[vm.Uid]; status.AssignmentRevision < start {
		w.FailRun(releasedEarly, "index %d: %s is deallocated by a report on the assignment %d, and the assignment %d lets it run",
			w.Newest.Index, vm.Name, status.AssignmentRevision, start)
	}
}

// checkAllocated checks a guest of the active placement. Other checkers judge guests that have no such placement.
func (w *env) checkAllocated(guest *world.Guest) {
	if w.isOutsideCluster(guest) {
		return
	}

	vm := w.Newest.VMByUID(guest.Instance.UID)
	if vm.GetDeallocated() && placedAt(vm) == guest.Instance.Index {
		w.FailRun(releasedEarly, "index %d: %s is deallocated, and %s runs on %s",
			w.Newest.Index, vm.Name, guest.Instance, guest.Machine.Name)
	}
}

// refusesPossibleStart reports whether a start is refused for a shortage or a volume, although neither is in use.
func refusesPossibleStart(latest *newest.State, cmd *logv1.Command, err *logv1.Error) bool {
	vm := latest.VMs[cmd.GetPower().GetName()]
	if vm == nil {
		return false
	}

	switch err.GetReason() {
	case text.StartDoesNotFit.Name:
		return certainlyFitsHost(latest, vm)
	case text.VolumeWritten.Name:
		return !anyVM(latest, func(other *logv1.VM) bool { return other != vm && blocksVolumeOf(other, vm) })
	}
	return false
}

// certainlyFitsHost reports whether the host of a placed VM has all that a start needs.
func certainlyFitsHost(latest *newest.State, vm *logv1.VM) bool {
	node := latest.Nodes[vm.Placement.NodeId]
	if !vm.Deallocated { // the VM still has its reservation
		return true
	}
	if vmspec.NixBuilt(vm.Spec) { // a Nix build also needs ports, and room for its fallback
		return false
	}
	if !fit.HasFree(node, latest.Meta.Settings, fit.SizeOf(vm.Spec)) {
		return false
	}

	diskMiB := containerMiB(latest, vm)
	return diskMiB == 0 || node.Host.Allocated.DiskMib+diskMiB <= node.Host.Facts.Capacity.DiskMib
}

// blocksVolumeOf reports whether other uses a volume of vm, and the two can't share it.
func blocksVolumeOf(other, vm *logv1.VM) bool {
	needsAllAlone := other.Restore != nil || record.IsMigrating(other) // a revert or a move shares no volume
	if other.Deallocated && !needsAllAlone {
		return false
	}

	for _, used := range other.Volumes {
		for _, wanted := range vm.Volumes {
			mayShare := used.ReadOnly && wanted.ReadOnly && !needsAllAlone
			if used.Uid == wanted.Uid && !mayShare {
				return true
			}
		}
	}
	return false
}

// loadState recomputes and checks all sums from a whole state.
func (ck *capacityChecker) loadState(w *env, latest *newest.State, state *cluster.State) {
	ck.vms = map[string]reservation{}
	ck.used = map[uint64]reservation{}
	ck.touchedNodes = nil
	ck.touchedVMs = nil

	state.VMs("", func(vm *logv1.VM) bool {
		ck.trackVM(vm.Name, vm)
		if vm.Deallocated {
			ck.checkDeallocated(w, latest, vm)
		}
		ck.touchedVMs = append(ck.touchedVMs, vm.Name)
		return true
	})

	state.Nodes(func(node *logv1.Node) bool {
		ck.touchNode(node.Id)
		return true
	})
	for _, id := range ck.touchedNodes { // all members, and all nodes with placements
		ck.checkNode(w, latest, id)
	}
	ck.checkReservations(w, state)
}

// trackVM updates the reservations of a VM, including that of its migration. A nil vm was deleted.
func (ck *capacityChecker) trackVM(name string, vm *logv1.VM) {
	ck.setReservation(name, vm.GetPlacement())
	ck.setReservation(name+"/other", vm.GetMigration().GetOther())
}

func (ck *capacityChecker) setReservation(name string, placement *logv1.Placement) {
	old := ck.vms[name]
	var updated reservation
	if placement != nil {
		updated = reservation{
			node:      placement.NodeId,
			vcpus:     uint64(placement.Vcpus),
			memoryMiB: placement.MemoryMib,
			growthMiB: placement.GrowthMib,
			diskMiB:   placement.DiskMib,
			vms:       1,
		}
	}
	if old == updated {
		return
	}

	if old.vms > 0 {
		ck.used[old.node] = ck.used[old.node].minus(old)
		if ck.used[old.node].vms == 0 {
			delete(ck.used, old.node)
		}
		delete(ck.vms, name)
		ck.touchNode(old.node)
	}

	if updated.vms > 0 {
		sum := ck.used[updated.node]
		sum.node = updated.node
		ck.used[updated.node] = sum.plus(updated)
		ck.vms[name] = updated
		ck.touchNode(updated.node)
	}
}

func (ck *capacityChecker) touchNode(node uint64) {
	if !slices.Contains(ck.touchedNodes, node) {
		ck.touchedNodes = append(ck.touchedNodes, node)
	}
}

// checkNode compares the sums for a node with its recorded allocation and its real capacity.
func (ck *capacityChecker) checkNode(w *env, latest *newest.State, id uint64) {
	node := latest.Nodes[id]
	used := ck.used[id]
	if node == nil {
		if used.vms > 0 {
			w.FailRun("a VM is placed on a member", "index %d: a VM is placed on %d, which is not a node", latest.Index, id)
		}
		return
	}
	if node.Host == nil && used.vms == 0 {
		return // the node is not a host any more, so its volumes are lost
	}

	used.diskMiB += snapshotsMiB(latest, id) + volumesMiB(latest, id)
	previousMiB := ck.lastDisk[id]
	ck.lastDisk[id] = used.diskMiB

	allocated := node.Host.GetAllocated()
	recorded := reservation{
		node:      used.node,
		vcpus:     uint64(allocated.GetVcpus()),
		memoryMiB: allocated.GetMemoryMib(),
		growthMiB: allocated.GetGrowthMib(),
		diskMiB:   allocated.GetDiskMib(),
		vms:       uint64(node.Host.GetInstances()),
	}
	if recorded != used {
		w.FailRun("the ledger is the sum of the VMs", "index %d, %s: the ledger says %d vcpus, %d MiB, %d VMs; placed are %d, %d, %d",
			latest.Index, node.Name, recorded.vcpus, recorded.memoryMiB, recorded.vms, used.vcpus, used.memoryMiB, used.vms)
	}
	if used.vms == 0 && used.diskMiB == 0 {
		return
	}

	w.checks["capacity"]++
	capacity := w.MachineOf(id).Capacity
	overcommitMilli := uint64(latest.Meta.GetSettings().GetVcpuOvercommitMilli())
	exceedsCPUs := used.vcpus*1000 > uint64(capacity.Vcpus)*overcommitMilli
	if !w.MachineOf(id).HasMemoryController() {
		used.memoryMiB += used.growthMiB
	}
	exceedsMemory := used.memoryMiB > capacity.MemoryMib

	// The files that a restored cluster finds exist already, so they may exceed the disk.
	addsToDisk := used.diskMiB > previousMiB+foundMiB(latest, id)
	exceedsDisk := used.diskMiB > capacity.DiskMib && !w.Excuses(exemption.FoundFileExceedsDisk, !addsToDisk)
	if exceedsCPUs || exceedsMemory || exceedsDisk {
		w.FailRun("capacity is never exceeded", "index %d, %s: placed are %d vcpus, %d MiB memory, %d MiB disk; it has %d (x %d/1000), %d, %d",
			latest.Index, node.Name, used.vcpus, used.memoryMiB, used.diskMiB,
			capacity.Vcpus, overcommitMilli, capacity.MemoryMib, capacity.DiskMib)
	}
}

// checkReservations checks the placed VMs that this step has changed.
func (ck *capacityChecker) checkReservations(w *env, state *cluster.State) {
	for _, name := range ck.touchedVMs {
		if vm := state.VM(name); vm.GetPlacement() != nil {
			ck.checkReservation(w, state, vm)
		}
	}
	ck.touchedVMs = ck.touchedVMs[:0]
}

// checkReservation checks that a placed VM reserves enough for every spec that it may run.
func (ck *capacityChecker) checkReservation(w *env, state *cluster.State, vm *logv1.VM) {
	placement := vm.Placement
	checkOwnVolumes(w, state, vm)
	checkTargetReservation(w, vm)

	// A stopped container reserves its disks again at its next start (see containerMiB).
	isStoppedContainer := vm.Deallocated && bootspec.HasPrograms(vm.Spec.GetBoot())
	if need := placedMiB(vm.Spec); placement.DiskMib < need && !isStoppedContainer {
		w.FailRun(accountedAsAsked, "VM %s has disks of %d MiB, accounted are %d", vm.Name, need, placement.DiskMib)
	}
	if vm.Deallocated {
		return
	}

	// Once the newest spec runs, no other one can, so the reservation must be exact.
	mustBeExact := vm.GetStatus().GetSpecGeneration() == vm.SpecGeneration
	for _, spec := range ck.runnableSpecs(state, vm) {
		asked := fit.SizeOf(spec)
		has := fit.Accounted(placement)
		if !has.Covers(asked) || (mustBeExact && has != asked) {
			w.FailRun(accountedAsAsked, "VM %s asks for %+v in a spec that may run, accounted is %+v", vm.Name, asked, has)
		}
	}
}

// checkTargetReservation checks that the target of a move reserves as much as the guest has on its source.
func checkTargetReservation(w *env, vm *logv1.VM) {
	if !record.IsMigrating(vm) {
		return
	}

	source := vm.Placement
	target := vm.Migration.Other
	if !fit.Accounted(target).Covers(fit.Accounted(source)) || target.DiskMib < source.DiskMib || len(target.Ports) < len(source.Ports) {
		w.FailRun(accountedAsAsked, "VM %s moves from {%v} to {%v}", vm.Name, source, target)
	}
}

// runnableSpecs returns the specs that a VM may run: the newest, the running one and those between.
// If the newest is not built, the last built one is included.
func (ck *capacityChecker) runnableSpecs(state *cluster.State, vm *logv1.VM) []*blixardv1.VMSpec {
	key := incarnation{vm.Uid, placedAt(vm)}
	oldest, known := ck.since[key]
	if !known || vm.SpecGeneration < oldest {
		oldest = vm.SpecGeneration
		ck.since[key] = oldest
	}

	specs := []*blixardv1.VMSpec{vm.Spec}
	running := vm.GetStatus().GetSpecGeneration()
	if running == vm.SpecGeneration {
		return specs
	}

	// A host that must remove a VM gets no fallback, and reports no spec once the files are gone. Until it has that
	// assignment, only the check of real guests covers the fallback.
	isLeavingForGood := vm.Placement.Leaving && !vm.Placement.UnlessRun
	isRemoved := running == 0 && (vm.Deleting || isLeavingForGood)
	needsFallback := vm.Runner == nil && vmspec.NixBuilt(vm.Spec) && !isRemoved
	for _, earlier := range slices.Backward(state.History(vm.Name)) {
		generation := earlier.SpecGeneration
		isRunningOrBetween := generation == running || generation >= max(running, oldest)
		hasEnded := slices.ContainsFunc(ck.ended[vm.Uid], func(ended *logv1.VM) bool { return ended.SpecGeneration > generation })
		mayRun := running != 0 && isRunningOrBetween && !hasEnded

		isFallback := needsFallback && earlier.Runner != nil && holdsDisksOf(vm, earlier.Spec) &&
			hasSameImports(vm, earlier.Spec) && hasOnlyPathsOfLastBuild(state.History(vm.Name), earlier)
		if isFallback {
			needsFallback = false
		}
		if mayRun || isFallback {
			specs = append(specs, earlier.Spec)
		}
	}
	return specs
}

// hasSameImports reports whether an earlier spec has the imported disks of a VM, and none of their originals.
// No earlier spec may start during an import.
func hasSameImports(vm *logv1.VM, earlier *blixardv1.VMSpec) bool {
	if len(vm.Importing) > 0 {
		return false
	}

	for _, use := range bootspec.DataUses(earlier, nil) {
		for _, imported := range vm.Spec.GetFlake().GetImports() {
			if bootspec.Overlap(imported.Path, use.Path) {
				return false
			}
		}
	}

	present := bootspec.Imports(vm.Spec)
	isMissing := func(volume *blixardv1.MicrovmVolume) bool {
		return bootspec.OriginOf(earlier, volume.Image).GetSource() != volume.Origin.Source
	}
	return len(present) == len(bootspec.Imports(earlier)) && !slices.ContainsFunc(present, isMissing)
}

// hasOnlyPathsOfLastBuild reports whether the newest built generation of a history has each host path of an earlier one.
func hasOnlyPathsOfLastBuild(history []*logv1.Generation, earlier *logv1.Generation) bool {
	var tracked []string
	for _, generation := range history {
		if generation.Runner != nil {
			tracked = vmspec.DataPaths(generation.Spec, generation.Runner)
		}
	}

	isUntracked := func(path string) bool { return !slices.Contains(tracked, path) }
	return !slices.ContainsFunc(vmspec.DataPaths(earlier.Spec, earlier.Runner), isUntracked)
}

// holdsDisksOf reports whether a VM still holds each own disk of an earlier spec, without which that spec can't start.
func holdsDisksOf(vm *logv1.VM, spec *blixardv1.VMSpec) bool {
	for _, disk := range vmspec.OwnDisks(spec) {
		if !slices.ContainsFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool { return hold.OwnDisk == disk.Name }) {
			return false
		}
	}
	return true
}

// foundMiB returns the space of the volumes that the last entry has located on a host.
func foundMiB(latest *newest.State, node uint64) (mib uint64) {
	for _, c := range latest.ChangedVolumes {
		if c.Old.GetLocating() != nil && c.New.GetNodeId() == node {
			mib += c.New.Spec.SizeMib
		}
	}
	return mib
}

// placedMiB returns the size of the disks of a spec that are not volumes, without the modules of the cluster's kernel.
func placedMiB(s *blixardv1.VMSpec) (mib uint64) {
	for _, d := range s.GetBoot().GetDisks() {
		if d.ReadOnly && !bootspec.IsModulesDisk(s.GetBoot(), d) {
			mib += d.SizeMiB()
		}
	}
	return mib + scratchMiB(s)
}

// scratchMiB returns the size of the images that a spec declares scratch.
func scratchMiB(spec *blixardv1.VMSpec) (mib uint64) {
	for _, image := range spec.GetScratchVolumes() {
		isImage := func(v *blixardv1.MicrovmVolume) bool { return v.Image == image }
		volumes := spec.GetFlake().GetConfig().GetVolumes()
		if i := slices.IndexFunc(volumes, isImage); i >= 0 {
			mib += volumes[i].SizeMiB()
		}

		for _, d := range spec.GetNixos().GetDisks() {
			if bootspec.ImageOf(d) == image {
				mib += d.SizeMiB()
			}
		}
	}
	return mib
}

// writableMiB returns the size of the own disks of a spec.
func writableMiB(spec *blixardv1.VMSpec) uint64 {
	mib := spec.GetFlake().GetConfig().DiskMiB()
	for _, d := range spec.GetBoot().GetDisks() {
		if !d.ReadOnly {
			mib += d.SizeMiB()
		}
	}
	for _, d := range spec.GetNixos().GetDisks() {
		if !strings.HasPrefix(d.Path, "/") {
			mib += d.SizeMiB()
		}
	}
	return mib - min(mib, scratchMiB(spec))
}

// checkOwnVolumes checks that the volumes of a VM's own disks are as large as its spec requires.
func checkOwnVolumes(w *env, state *cluster.State, vm *logv1.VM) {
	var mib uint64
	for _, hold := range vm.Volumes {
		if hold.OwnDisk == "" || hold.Leaving {
			continue
		}
		mib += state.Volume(hold.Volume).GetSpec().GetSizeMib()
		if slices.Contains(vm.Spec.ScratchVolumes, hold.OwnDisk) {
			w.FailRun(accountedAsAsked, "VM %s holds the volume %s for a scratch volume", vm.Name, hold.Volume)
		}
	}

	if need := writableMiB(vm.Spec); mib < need {
		w.FailRun(accountedAsAsked, "VM %s has disks of %d MiB, and their volumes have %d", vm.Name, need, mib)
	}
}

// snapshotsMiB returns the space that the snapshots on a node reserve.
func snapshotsMiB(latest *newest.State, node uint64) (mib uint64) {
	for _, snapshot := range latest.Snapshots { // any order: a sum
		if snapshot.NodeId == node {
			mib += snapshot.DiskMib
		}
	}
	return mib
}

// volumesMiB returns the space that the volumes and copies on a node reserve.
func volumesMiB(latest *newest.State, node uint64) (mib uint64) {
	for _, volume := range latest.Volumes { // any order: a sum
		isFree := volume.Idle && volume.Replication == nil // see writableLayersChecker
		if volume.NodeId == node && !isFree {
			mib += fit.ReservedMiB(volume, volume.Spec.SizeMib)
		}
		for _, c := range volume.Copies {
			if c.NodeId == node {
				mib += fit.ReservedMiB(volume, c.SizeMib)
			}
		}
	}
	return mib
}
