package rehearse

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The scheduler spreads VMs only when it places them. So they stay together after machines have joined or returned.
// Spread finds the moves that correct this, by two rules:
//   - A replica moves to a host that has at least two replicas fewer of its service.
//   - Any other VM moves to a host that has at least two VMs fewer of its group, and had none at first. That host must
//     also have a lower load, so that the move does not undo a choice of the scheduler.
//
// Each move makes the numbers more even, so a group comes to rest.

const (
	// minGap is the smallest difference between two hosts that a move reduces.
	minGap = 2
	// spareTargets is how many hosts are compared for a move, besides as many as the group has VMs.
	spareTargets = 16
)

// spread is the state of one call of Spread.
type spread struct {
	*Rehearsal
	names       []string        // of the started VMs that have a host
	wasOccupied map[uint64]bool // the hosts that have had one of them from the beginning
}

// Spread tries and completes the moves that spread a group of VMs, and returns them in that order. Each VM moves at most
// once, and those in fixed don't. A VM with data moves only to a host that has them already.
func (r *Rehearsal) Spread(group, fixed []string) (moves []*logv1.MigrateVMOp) {
	s := spread{Rehearsal: r, wasOccupied: map[uint64]bool{}}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(group))) {
		if vm := r.state.VM(name); vm.GetPlacement() != nil && isStarted(vm) {
			s.names = append(s.names, name)
			s.wasOccupied[vm.Placement.NodeId] = true
		}
	}

	for _, vm := range s.movableVMs(fixed) {
		if move := s.tryMove(vm); move != nil {
			moves = append(moves, move)
		}
	}
	return moves
}

// movableVMs returns the replicas, then the other VMs without data, and then those with copies. The last names come first.
func (s spread) movableVMs(fixed []string) []*logv1.VM {
	var replicas, stateless, replicated []*logv1.VM
	for _, name := range slices.Backward(s.names) {
		vm := s.state.VM(name)
		hasSingleCopy := len(vm.Spec.Volumes) > 0 && len(vm.CopyNodes) == 0
		switch {
		case record.WaitsForHost(vm), hasSingleCopy, slices.Contains(fixed, name):
		case len(s.countAround(vm).siblings) > 0:
			replicas = append(replicas, vm)
		case len(vm.CopyNodes) == 0:
			stateless = append(stateless, vm)
		default:
			replicated = append(replicated, vm)
		}
	}
	return slices.Concat(replicas, stateless, replicated)
}

// census counts the VMs of a group, and the replicas of one VM's service including that VM.
type census struct {
	vms, replicas  map[uint64]int // by host
	replicasInZone map[string]int
	siblings       []*logv1.VM // the other replicas
}

func (s spread) countAround(vm *logv1.VM) census {
	c := census{vms: map[uint64]int{}, replicas: map[uint64]int{}, replicasInZone: map[string]int{}}
	for _, name := range s.names {
		other := s.state.VM(name)
		host := s.state.Node(other.GetPlacement().GetNodeId())
		if host == nil {
			continue
		}

		c.vms[host.Id]++
		if !vmspec.ShareService(vm.Spec, other.Spec) {
			continue
		}
		c.replicas[host.Id]++
		if zone := placement.HostLabels(host)[schedule.ZoneLabel]; zone != "" {
			c.replicasInZone[zone]++
		}
		if name != vm.Name {
			isUnrelated := func(container *logv1.VM) bool { return !vmspec.ShareService(vm.Spec, container.Spec) }
			c.siblings = append(c.siblings, slices.DeleteFunc(record.Containers(s.state.WithDerivedStatus(other)), isUnrelated)...)
		}
	}
	return c
}

// tryMove moves a VM to the best host that accepts it, and returns that move or nil.
func (s spread) tryMove(vm *logv1.VM) *logv1.MigrateVMOp {
	counts := s.countAround(vm)
	targets := s.targetsFor(vm, counts)

	// A move with a restart needs another replica that serves. It would delete the directory of a process, and
	// interrupt the other services of a pod.
	mayRestart := slices.ContainsFunc(counts.siblings, network.InService) && vm.Spec.GetProcess() == nil && !bootspec.IsPod(vm.Spec)

	for _, target := range targets {
		to := s.state.Node(target.ID).Name
		if live := (&logv1.MigrateVMOp{Name: vm.Name, To: to}); s.isCompleted(live) {
			return live
		}
		if offline := (&logv1.MigrateVMOp{Name: vm.Name, To: to, Offline: true}); mayRestart && s.isCompleted(offline) {
			return offline
		}
	}
	return nil
}

// isCompleted tries a move, and reports whether the cluster accepts it. The VM is then on its target.
func (s spread) isCompleted(move *logv1.MigrateVMOp) bool {
	resp := s.apply(&logv1.Command{Op: &logv1.Command_MigrateVm{MigrateVm: move}})
	if resp.Error != nil {
		return false
	}
	s.state.AssumeDone(move.Name)
	return true
}

// targetsFor returns the hosts to which the rules let a VM move, the best first.
func (s spread) targetsFor(vm *logv1.VM, counts census) []*schedule.Host {
	if counts.vms[vm.Placement.NodeId] < minGap {
		return nil
	}

	own, hosts := s.state.Alternatives(vm, len(s.names)+spareTargets)
	own.Used.MilliCPU -= uint64(vm.Placement.Vcpus) * 1000
	own.Used.MemoryMiB -= vm.Placement.MemoryMib
	own.Used.GrowthMiB -= vm.Placement.GrowthMib
	isBetter := func(host *schedule.Host) bool {
		if len(counts.siblings) > 0 {
			return counts.replicas[host.ID]+minGap <= counts.replicas[own.ID]
		}
		hasFewerVMs := counts.vms[host.ID]+minGap <= counts.vms[own.ID]
		return hasFewerVMs && !s.wasOccupied[host.ID] && loadWithoutDisk(*host) < loadWithoutDisk(*own)
	}

	hosts = slices.DeleteFunc(hosts, func(host *schedule.Host) bool { return !isBetter(host) })
	slices.SortStableFunc(hosts, func(a, b *schedule.Host) int {
		return cmp.Or(
			counts.replicas[a.ID]-counts.replicas[b.ID],
			counts.replicasInZone[a.Labels[schedule.ZoneLabel]]-counts.replicasInZone[b.Labels[schedule.ZoneLabel]],
			counts.vms[a.ID]-counts.vms[b.ID],
		)
	})
	return hosts[:min(len(hosts), spareTargets)]
}

// loadWithoutDisk ignores the disk, because a host with the copies of all VMs and no guest would seem as busy as theirs.
func loadWithoutDisk(host schedule.Host) uint32 {
	host.Used.DiskMiB = 0
	return host.Load()
}
