package cluster

import (
	"iter"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// The standbys of a Nix VM are the hosts besides its own that keep its systems (roots.go). They are chosen again at the
// end of each entry that writes the VM. Hosts also join, fail and return without such an entry, so the leader keeps
// comparing the standbys of all VMs with the choice (DueStandbys).

const (
	// standbyChecks is the number of VMs that one call of DueStandbys looks at.
	standbyChecks = 512
	// maxFailingStandbys ends the search for a host that can copy a system, because the source may be the cause.
	maxFailingStandbys = 3
)

// DueStandbys returns the names of VMs that need other standbys. It looks at the VMs after a cursor, which
// is "" at first and then the result of the previous call.
func (s *State) DueStandbys(cursor string) (names []string, next string) {
	checked := 0
	for vm := range Find[*logv1.VM](s, cursor, index.BuiltByNix) {
		s.runTask(task{kind: StandbyTask, vm: vm.Name}, func() {
			if !slices.Equal(s.standbysFor(vm), vm.PreparedNodes) {
				names = append(names, vm.Name)
			}
		})

		checked++
		if checked == standbyChecks || len(names) == s.retention.PerEntry {
			return names, vm.Name
		}
	}
	return names, ""
}

// chooseStandbys stores the standbys of the VMs that the entry has touched.
func (tx *tx) chooseStandbys() {
	for _, name := range sortedSet(slices.Clone(tx.roots.vms)) {
		vm := tx.VM(name)
		if !vmspec.NixBuilt(vm.GetSpec()) {
			continue
		}

		tx.runTask(task{kind: StandbyTask, vm: name}, func() {
			if ids := tx.standbysFor(vm); !slices.Equal(ids, vm.PreparedNodes) {
				vm = copyVM(vm)
				vm.PreparedNodes = ids
				tx.putRecord(vmKey(name), vm)
			}
		})
	}
}

// standbyChoice collects the standbys of one VM.
type standbyChoice struct {
	*State
	vm     *logv1.VM
	system string // the result of builtSystem
	chosen []uint64
	usable int // how many of chosen count
}

// standbysFor returns the standbys that a Nix VM should have, ascending. Hosts with copies of its volumes always are. Then
// come hosts that could run the VM, up to the number in its spec. If there is none, any host with Nix will do, because
// the next host of the VM can copy from it.
func (s *State) standbysFor(vm *logv1.VM) []uint64 {
	if vm.Deleting {
		return vm.PreparedNodes
	}

	c := standbyChoice{State: s, vm: vm, system: s.builtSystem(vm), chosen: s.copyView().VolumeHosts(vm)}
	for _, id := range c.chosen {
		if c.isUsable(id) {
			c.usable++
		}
	}

	least := 1
	wanted := max(int(vm.Spec.Prebuild), least)
	if vm.Placement == nil { // a standby takes the place of its host
		least++
		wanted++
	}

	// The present standbys come first, so that nothing is copied without need.
	holds := func(id uint64) bool { return s.Holds(id, c.system) }
	holding := slices.DeleteFunc(slices.Clone(vm.PreparedNodes), func(id uint64) bool { return !holds(id) })
	known := slices.Concat(holding, vm.PreparedNodes, s.Holders(c.system))
	failing := slices.DeleteFunc(slices.Clone(vm.PreparedNodes), func(id uint64) bool { return !c.isFailing(id) })
	maySearch := len(failing) < maxFailingStandbys

	if c.usable < wanted {
		need := s.specNeed(vm.Spec)
		need.DiskMiB += s.ownDisksMiB(vm.Spec)
		c.fill(wanted, slices.Values(known), func(id uint64) bool {
			return !slices.ContainsFunc(c.obstacles(id, need), schedule.Obstacle.IsUnresolvable)
		})
		if maySearch {
			c.fillWithEmptiest(wanted, need)
		}
	}

	anyHost := func(uint64) bool { return true }
	c.fill(least, slices.Values(known), anyHost)
	if maySearch {
		c.fill(least, s.nixHostsAfter(vm.Placement.GetNode()), anyHost)
	}

	// A host that fails to copy keeps trying until another one has succeeded. Otherwise it would be chosen again.
	if !slices.ContainsFunc(c.chosen, holds) {
		c.chosen = append(c.chosen, failing...)
	}
	slices.Sort(c.chosen)
	return slices.Compact(c.chosen)
}

// mayKeep reports whether a host can be a standby of the VM now.
func (c *standbyChoice) mayKeep(id uint64) bool {
	node := c.Node(id)
	return id != c.vm.Placement.GetNodeId() && isSource(node) && node.Drain == nil && node.Host.Facts.GetNix()
}

func (c *standbyChoice) isFailing(id uint64) bool {
	return c.mayKeep(id) && c.Root(id, c.system).GetError() != ""
}

func (c *standbyChoice) isUsable(id uint64) bool { return c.mayKeep(id) && !c.isFailing(id) }

func (c *standbyChoice) obstacles(id uint64, need schedule.Requirements) []schedule.Obstacle {
	return schedule.Obstacles(nil, c.hostFor(id, need, c.vm.Uid), need)
}

// fill adds the usable hosts that accepts approves, until there are count.
func (c *standbyChoice) fill(count int, ids iter.Seq[uint64], accepts func(uint64) bool) {
	if c.usable >= count {
		return
	}

	for id := range ids {
		if slices.Contains(c.chosen, id) || !c.isUsable(id) || !accepts(id) {
			continue
		}
		c.chosen = append(c.chosen, id)
		c.usable++
		if c.usable == count {
			return
		}
	}
}

// fillWithEmptiest is fill for the hosts that could run the VM now. Those outside the zone of its host come first.
func (c *standbyChoice) fillWithEmptiest(count int, need schedule.Requirements) {
	fits := func(id uint64) bool { return len(c.obstacles(id, need)) == 0 }
	zoneOf := func(id uint64) string { return placement.HostLabels(c.Node(id))[schedule.ZoneLabel] }

	if zone := zoneOf(c.vm.Placement.GetNodeId()); zone != "" {
		elsewhere := need
		elsewhere.AvoidedZones = []string{zone}
		c.fill(count, c.hosts.Fitting(&elsewhere), func(id uint64) bool { return zoneOf(id) != zone && fits(id) })
	}
	c.fill(count, c.hosts.Fitting(&need), fits)
}

// nixHostsAfter yields the hosts with Nix by name, in a circle that begins after a name. So each host has another successor.
func (s *State) nixHostsAfter(name string) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for _, after := range slices.Compact([]string{name, ""}) {
			for node := range Find[*logv1.Node](s, after, index.HasNix) {
				if !yield(node.Id) {
					return
				}
			}
		}
	}
}

// builtSystem returns the store path of the newest system that a VM can start without a build, or "".
func (s *State) builtSystem(vm *logv1.VM) string {
	if vm.Runner != nil {
		return vm.Runner.StorePath
	}
	return s.fallbackGeneration(vm).GetRunner().GetStorePath()
}

// systemHosts returns some responding hosts that hold the built system of a VM. The VM's own standbys come first.
func (s *State) systemHosts(vm *logv1.VM) (ids []uint64) {
	system := s.builtSystem(vm)
	if system == "" {
		return nil
	}

	for _, id := range slices.Concat(keepersOf(vm), s.Holders(system)) {
		if s.Holds(id, system) && isSource(s.Node(id)) && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// hasRemainingHolder reports whether one of the remaining hosts holds a path.
func (s *State) hasRemainingHolder(path string, remains func(uint64) bool) bool {
	for id := range s.respondingHolders(path) {
		if remains(id) {
			return true
		}
	}
	return false
}

// withoutLostBuilds returns a VM and its history without the runners that have never run, and that no remaining host holds.
// Such a generation counts as unbuilt again, so the VM falls back to the system that it has run. A system
// that has run stays, because an older one may not understand the data that it has written.
func (s *State) withoutLostBuilds(vm *logv1.VM, remains func(uint64) bool) (*logv1.VM, []*logv1.Generation) {
	history := s.History(vm.Name)
	if vm.SwitchFrom != 0 { // the guest may have activated the newest system before its host could report that
		return vm, history
	}

	started := generationNumbered(history, vm.Status.GetSpecGeneration())
	if !s.hasRemainingHolder(started.GetRunner().GetStorePath(), remains) {
		return vm, history
	}

	isLost := func(runner *logv1.Runner) bool {
		return runner != nil && !s.hasRemainingHolder(runner.StorePath, remains)
	}
	next := vm
	if isLost(vm.Runner) {
		next = logv1.Shallow(vm)
		next.Runner = nil
	}

	history = slices.Clone(history)
	for i, generation := range history {
		if generation.SpecGeneration > started.SpecGeneration && isLost(generation.Runner) {
			history[i] = logv1.Shallow(generation)
			history[i].Runner = nil
		}
	}

	// A lost build may have dropped a share. The state then no longer shows which hosts have it, so there is no way back.
	if !containsPaths(s.dataPaths(vm), pathsOfLastBuild(next, history)) {
		return vm, s.History(vm.Name)
	}
	return next, history
}

// forgetLostBuilds applies withoutLostBuilds to a VM that has lost its host. The caller must store the modified vm.
func (tx *tx) forgetLostBuilds(vm *logv1.VM, host uint64) {
	if !vmspec.NixBuilt(vm.Spec) {
		return
	}

	next, history := tx.withoutLostBuilds(vm, func(id uint64) bool { return id != host })
	mark.ReachIf(next != vm, "nix: a build that has never run is lost with its host")
	vm.Runner = next.Runner
	if !slices.Equal(history, tx.History(vm.Name)) {
		tx.setHistory(vm.Name, history)
	}
}

// CanGetSystem reports whether a host has or can copy a system that a VM would start there, if only some hosts remained.
// A build does not count, because its inputs may be gone. The result is true for a VM that Nix does not build.
func (s *State) CanGetSystem(vm *logv1.VM, host uint64, remains func(uint64) bool) bool {
	if !vmspec.NixBuilt(vm.Spec) {
		return true
	}

	canGet := func(path string) bool {
		return s.Root(host, path).GetError() == "" && s.hasRemainingHolder(path, remains)
	}
	vm, history := s.withoutLostBuilds(vm, remains)
	if canGet(record.SystemPath(vm.Spec, vm.Runner)) {
		return true
	}
	return vm.Runner == nil && canGet(s.fallbackAmong(vm, history).GetRunner().GetStorePath())
}

// HostLossRisk returns why a VM would not start on another host if its own were lost now, or "". Only a VM that Nix
// builds can do without copies here, and then gets new disks. Package rehearse also counts the room that other VMs would take.
func (s *State) HostLossRisk(vm *logv1.VM) copies.Risk {
	view := s.copyView()
	var risk copies.Risk
	if s.failsOverWithoutCopies(vm) {
		risk = view.RiskOfMove(vm, s.Servers, func() bool { return s.hasSuccessor(vm, func(uint64) bool { return true }) })
	} else {
		risk = view.Risk(vm, s.Servers, func(n *logv1.Node) bool { return s.couldRun(vm, n) })
	}
	if risk != "" || !vmspec.NixBuilt(vm.Spec) {
		return risk
	}

	// The first call passes no host, so that a system without a holder needs no search.
	remains := func(id uint64) bool { return id != vm.Placement.GetNodeId() }
	canGetSystem := func(id uint64) bool { return s.CanGetSystem(vm, id, remains) }
	if !canGetSystem(0) || !s.hasSuccessor(vm, canGetSystem) {
		return copies.NoSystem
	}
	return ""
}

// ExpectsFailover reports whether a started VM has a host, and either has copies, or is built by Nix and needs none to fail over.
// A one-off never fails over.
func (s *State) ExpectsFailover(vm *logv1.VM) bool {
	isStarted := vm.Run && !vm.Deleting && !record.HasFinished(vm)
	if !isStarted || vm.Placement == nil || vm.Spec.OneOff {
		return false
	}

	isWrittenWithCopies := func(hold *logv1.VolumeHold) bool {
		return !hold.ReadOnly && copies.Wanted(s.VolumeByUID(hold.Uid)) > 1
	}
	return slices.ContainsFunc(vm.Volumes, isWrittenWithCopies) || s.failsOverWithoutCopies(vm)
}

func (s *State) failsOverWithoutCopies(vm *logv1.VM) bool {
	mayMove := vmspec.NixBuilt(vm.Spec) && vm.Placement != nil && !record.WaitsForHost(vm)
	return mayMove && len(s.copyView().VolumesOf(vm)) == 0
}

// hasSuccessor reports whether accepts approves one of the other hosts that could run a VM after the loss of its own.
func (s *State) hasSuccessor(vm *logv1.VM, accepts func(uint64) bool) bool {
	need := s.needAfterLoss(vm)
	ids := s.hosts.Fitting(&need)
	if len(vm.CopyNodes) > 0 {
		ids = slices.Values(vm.CopyNodes)
	}

	for id := range ids {
		if id != vm.Placement.GetNodeId() && s.fitsNode(need, s.Node(id)) && accepts(id) {
			return true
		}
	}
	return false
}

// SystemCopies reports whether a standby of a VM is still to get its built system. failed is the root of a
// standby that keeps failing to copy it, or nil.
func (s *State) SystemCopies(vm *logv1.VM) (isPending bool, failed *logv1.StoreRoot) {
	system := s.builtSystem(vm)
	if len(s.sourcesOf(system)) == 0 {
		return false, nil
	}

	// The leader may not have stored the newest choice yet.
	for _, id := range s.standbysFor(vm) {
		root := s.Root(id, system)
		switch {
		case root.GetHeld() || !isSource(s.Node(id)):
		case root.GetError() != "":
			failed = root
		default:
			isPending = true
		}
	}
	return isPending, failed
}
