package placement

import (
	"iter"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/schedule"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file plans several moves at once. Each move claims capacity on a host, so that no later move is
// promised the same resources. The state does not change.
//
// The claims change a private copy of the index of hosts, so a claim visits neither all hosts nor the earlier claims.

// Site is the part of the state that a plan depends on.
type Site struct {
	// Hosts is a copy, which the ledger changes.
	Hosts Index
	Node  func(id uint64) *logv1.Node
	// Describe returns a new description of a host, with the ports and devices of need that are available to the VM uid.
	Describe func(id uint64, need schedule.Need, uid string) *schedule.Host
	// SharingPorts returns the nodes in the port space of a node, including that node.
	SharingPorts func(id uint64) []uint64
	// Excluded has the hosts that get no VM.
	Excluded []uint64
}

// Ledger has the claims of one plan.
type Ledger struct {
	Site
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
func NewLedger(site Site) *Ledger {
	return &Ledger{Site: site, claims: map[uint64]claim{}, replicas: map[string][]schedule.Replica{}}
}

// Host returns a host as the VM uid would find it after the claims.
func (l *Ledger) Host(id uint64, need schedule.Need, uid string) *schedule.Host {
	h := l.Describe(id, need, uid)
	if c, ok := l.claims[id]; ok {
		h.Used = c.used
		h.Instances = c.instances
		for _, d := range c.devices {
			if free := h.Devices[d.Kind]; free > 0 {
				h.Devices[d.Kind] = max(free-d.Count, 0)
			}
		}
	}
	if len(need.Ports) == 0 {
		return h
	}
	for _, other := range l.SharingPorts(id) {
		for _, t := range l.claims[other].ports {
			if slices.Contains(need.Ports, t.Port) {
				h.Taken = append(h.Taken, t)
			}
		}
	}
	return h
}

// Claim claims need on the host that schedule.Choose prefers, and returns its id. The result is 0 if no host fits.
// accepts limits the hosts, and may be nil.
func (l *Ledger) Claim(vm *logv1.VM, need schedule.Need, accepts func(id uint64) bool) uint64 {
	return l.claimFirst(vm, need, accepts, func(yield func(*schedule.Host) bool) {
		ownID := vm.Placement.GetNodeId()
		own := l.emptiestFirst([]uint64{ownID}, need, vm.Uid) // the index counts the VM's own ports and devices as taken
		for id := range l.Hosts.Fitting(&need) {
			h := l.Host(id, need, vm.Uid)
			if len(own) > 0 && own[0].Key() < h.Key() {
				if !yield(own[0]) {
					return
				}
				own = nil
			}
			if id != ownID && !yield(h) {
				return
			}
		}
		slices.Values(own)(yield)
	})
}

// ClaimAmong is like Claim, but chooses only among the listed nodes, which need not exist.
func (l *Ledger) ClaimAmong(ids []uint64, vm *logv1.VM, need schedule.Need, accepts func(id uint64) bool) uint64 {
	return l.claimFirst(vm, need, accepts, slices.Values(l.emptiestFirst(ids, need, vm.Uid)))
}

// emptiestFirst returns the schedulable hosts among ids, in the order of their keys.
func (l *Ledger) emptiestFirst(ids []uint64, need schedule.Need, uid string) (hosts []*schedule.Host) {
	for _, id := range ids {
		if IsSchedulable(l.Node(id)) {
			hosts = append(hosts, l.Host(id, need, uid))
		}
	}
	slices.SortFunc(hosts, func(a, b *schedule.Host) int { return strings.Compare(a.Key(), b.Key()) })
	return hosts
}

func (l *Ledger) claimFirst(vm *logv1.VM, need schedule.Need, accepts func(id uint64) bool, hosts iter.Seq[*schedule.Host]) uint64 {
	service := vm.Spec.GetService()
	need.Assume(l.replicas[service])
	id, _, ok := schedule.Choose(func(yield func(*schedule.Host) bool) {
		for h := range hosts {
			if !slices.Contains(l.Excluded, h.ID) && (accepts == nil || accepts(h.ID)) && !yield(h) {
				return
			}
		}
	}, need)
	if !ok {
		return 0
	}
	h := l.Host(id, need, vm.Uid)
	c := l.claims[id]
	c.used = h.Used.Add(need.Resources)
	c.instances = h.Instances + 1
	c.devices = append(c.devices, need.Devices...)
	for _, p := range need.Ports {
		c.ports = append(c.ports, schedule.Taken{Port: p, By: vm.Name})
	}
	h.Used = c.used
	h.Instances = c.instances
	l.Hosts.SetLoad(h)
	l.claims[id] = c
	if service != "" {
		l.replicas[service] = append(l.replicas[service], schedule.Replica{UID: vm.Uid, Host: id, Zone: h.Labels[schedule.ZoneLabel]})
	}
	return id
}
