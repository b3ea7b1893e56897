package placement

import (
	"iter"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file plans several moves at once. Each move claims capacity on a host, so that no later move is
// promised the same resources. The state does not change.
//
// The claims change a private copy of the index of hosts, so a claim visits neither all hosts nor the earlier claims.

// View is the part of the state that a plan depends on.
type View struct {
	// Hosts is a copy, which the ledger changes.
	Hosts Index
	Node  func(id uint64) *logv1.Node
	// Describe returns a new description of a host, with the ports and devices of need that are available to the VM uid.
	Describe func(id uint64, need schedule.Requirements, uid string) *schedule.Host
	// SharingPorts returns the nodes in the port space of a node, including that node.
	SharingPorts func(id uint64) []uint64
	// Excluded has the hosts that get no VM.
	Excluded []uint64
}

// Ledger has the claims of one plan.
type Ledger struct {
	View
	claims   map[uint64]claim
	replicas map[string][]schedule.Replica // by service
}

// claim has all claims on one host. used and instances include what the host had before the first claim, because
// the state may reserve a planned move before the plan ends.
type claim struct {
	used      schedule.Resources
	instances uint32
	ports     []schedule.Taken
	devices   []schedule.Devices
}

// NewLedger returns a ledger without claims.
func NewLedger(view View) *Ledger {
	return &Ledger{View: view, claims: map[uint64]claim{}, replicas: map[string][]schedule.Replica{}}
}

// Host returns a host as the VM uid would find it after the claims.
func (l *Ledger) Host(id uint64, need schedule.Requirements, uid string) *schedule.Host {
	host := l.Describe(id, need, uid)
	if claimed, ok := l.claims[id]; ok {
		host.Used = claimed.used
		host.Instances = claimed.instances
		for _, devices := range claimed.devices {
			if free := host.Devices[devices.Kind]; free > 0 {
				host.Devices[devices.Kind] = max(free-devices.Count, 0)
			}
		}
	}
	if len(need.Ports) == 0 {
		return host
	}

	for _, neighbor := range l.SharingPorts(id) {
		for _, taken := range l.claims[neighbor].ports {
			if slices.Contains(need.Ports, taken.Port) {
				host.Taken = append(host.Taken, taken)
			}
		}
	}
	return host
}

// Reserve reserves need on the host that schedule.Choose prefers, and returns its id. The result is 0 if no host fits.
// accepts limits the hosts, and may be nil.
func (l *Ledger) Reserve(vm *logv1.VM, need schedule.Requirements, accepts func(id uint64) bool) uint64 {
	candidates := func(yield func(*schedule.Host) bool) { l.yieldCandidates(vm, &need, yield) }
	return l.claimFirst(vm, need, accepts, candidates)
}

// yieldCandidates yields the hosts that may fit a VM, in the order of their keys.
func (l *Ledger) yieldCandidates(vm *logv1.VM, need *schedule.Requirements, yield func(*schedule.Host) bool) {
	// The index counts the VM's own ports and devices as taken, and may leave out its present host.
	// So that host is merged into the results here. own is nil once it has been yielded.
	ownID := vm.Placement.GetNodeId()
	var own *schedule.Host
	if IsSchedulable(l.Node(ownID)) {
		own = l.Host(ownID, *need, vm.Uid)
	}

	for id := range l.Hosts.Fitting(need) {
		host := l.Host(id, *need, vm.Uid)
		if own != nil && own.Key() < host.Key() {
			if !yield(own) {
				return
			}
			own = nil
		}
		if id == ownID {
			continue
		}
		if !yield(host) {
			return
		}
	}

	if own != nil {
		yield(own)
	}
}

// ReserveAmong is like Reserve, but chooses only among the listed nodes, which need not exist.
func (l *Ledger) ReserveAmong(ids []uint64, vm *logv1.VM, need schedule.Requirements, accepts func(id uint64) bool) uint64 {
	return l.claimFirst(vm, need, accepts, slices.Values(l.emptiestFirst(ids, need, vm.Uid)))
}

// emptiestFirst returns the schedulable hosts among ids, in the order of their keys.
func (l *Ledger) emptiestFirst(ids []uint64, need schedule.Requirements, uid string) (hosts []*schedule.Host) {
	for _, id := range ids {
		if IsSchedulable(l.Node(id)) {
			hosts = append(hosts, l.Host(id, need, uid))
		}
	}
	slices.SortFunc(hosts, func(a, b *schedule.Host) int { return strings.Compare(a.Key(), b.Key()) })
	return hosts
}

// claimFirst claims need on the host that schedule.Choose prefers among hosts, and returns its id, or 0.
func (l *Ledger) claimFirst(vm *logv1.VM, need schedule.Requirements, accepts func(id uint64) bool, hosts iter.Seq[*schedule.Host]) uint64 {
	accepted := func(yield func(*schedule.Host) bool) {
		for host := range hosts {
			if slices.Contains(l.Excluded, host.ID) {
				continue
			}
			if accepts != nil && !accepts(host.ID) {
				continue
			}
			if !yield(host) {
				return
			}
		}
	}

	for _, service := range vmspec.Services(vm.Spec) {
		need.Assume(l.replicas[service])
	}
	id, _, ok := schedule.Choose(accepted, &need)
	if !ok {
		return 0
	}
	l.addClaim(id, vm, need)
	return id
}

// addClaim notes that a VM will use need on the host id.
func (l *Ledger) addClaim(id uint64, vm *logv1.VM, need schedule.Requirements) {
	host := l.Host(id, need, vm.Uid)
	host.Used = host.Used.Add(need.Resources)
	host.Instances++
	l.Hosts.SetLoad(host)

	claimed := l.claims[id]
	claimed.used = host.Used
	claimed.instances = host.Instances
	claimed.devices = append(claimed.devices, need.Devices...)
	for _, port := range need.Ports {
		claimed.ports = append(claimed.ports, schedule.Taken{Port: port, By: vm.Name})
	}
	l.claims[id] = claimed

	for _, service := range vmspec.Services(vm.Spec) {
		replica := schedule.Replica{UID: vm.Uid, Host: id, Zone: host.Labels[schedule.ZoneLabel]}
		l.replicas[service] = append(l.replicas[service], replica)
	}
}
