// Package lan simulates the floating addresses of machines in one subnet: netplan.Holder in each router, the
// lifetimes in each kernel, and the neighbour caches of clients. Probes and announcements arrive at once.
package lan

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// PrinterAddress belongs to a machine that is not a node. The printer answers each probe.
const PrinterAddress = "192.168.7.250"

// Machine is what a Host needs from its machine.
type Machine interface {
	BootTime() int64
	RunLater(after int64, f func())
	IsAsleep() bool
	// Neighbours returns the other hosts that get the machine's broadcasts, and can answer them.
	Neighbours() []*Host
	// HolderStepped is called when the actions of a step are carried out.
	HolderStepped(Step)
}

// Step is an input of a holder, with its actions.
type Step struct {
	// Ticked is set for a tick, and Ended for the end of the router. Answered is the address of an answer.
	Ticked, Ended bool
	Answered      netip.Addr
	Actions       []netplan.HolderAction
}

// Caches has the host to which the clients send their packets for each address.
type Caches map[netip.Addr]*Host

// Host is the router and the kernel of one machine.
type Host struct {
	Name string
	// Rows and LeaseDeadline are the last values of Update.
	Rows          []*logv1.FloatingAddress
	LeaseDeadline int64

	machine  Machine
	caches   Caches
	node     uint64
	holder   *netplan.Holder      // nil while no router runs
	expiries map[netip.Addr]int64 // the end of each valid_lft, in BOOTTIME
	crashed  bool
	ticking  bool
}

// NewHost returns a host without a router.
func NewHost(name string, m Machine, caches Caches) *Host {
	return &Host{Name: name, machine: m, caches: caches, expiries: map[netip.Addr]int64{}}
}

// Holds reports whether the kernel has an address.
func (h *Host) Holds(a netip.Addr) bool { return h.expiries[a] > h.machine.BootTime() }

// Held returns the addresses that the kernel has, sorted.
func (h *Host) Held() []netip.Addr {
	addresses := slices.SortedFunc(maps.Keys(h.expiries), netip.Addr.Compare)
	return slices.DeleteFunc(addresses, func(a netip.Addr) bool { return !h.Holds(a) })
}

// Rival returns another holder of an address that answers the host's probes, or nil.
func (h *Host) Rival(a netip.Addr) *Host {
	for _, other := range h.machine.Neighbours() {
		if other.Holds(a) {
			return other
		}
	}
	return nil
}

// IsBusy reports whether the host has a router that holds, probes or has yet to release an address.
func (h *Host) IsBusy() bool {
	if h.holder == nil {
		return false
	}
	if len(h.holder.Addresses()) > 0 {
		return true
	}
	return len(h.expiries) > 0 && len(h.Held()) > 0
}

// Reports returns HostNetwork.floating.
func (h *Host) Reports() []*logv1.FloatingReport {
	if h.holder == nil {
		return nil
	}
	return h.holder.Reports()
}

// Update passes the table of a node and its lease to the router, which starts if necessary. The deadline may be 0.
func (h *Host) Update(node uint64, rows []*logv1.FloatingAddress, leaseDeadline int64) {
	h.node = node
	h.Rows = rows
	h.LeaseDeadline = cmp.Or(leaseDeadline, h.LeaseDeadline)
	if h.crashed {
		return
	}

	if h.holder == nil {
		h.holder = netplan.NewHolder(node)
	}
	h.carryOut(Step{Actions: h.holder.Update(h.machine.BootTime(), rows, h.LeaseDeadline)})
	if !h.ticking {
		h.scheduleTick()
	}
}

// Crash ends the router until Restart, and reports whether one was running. The kernel keeps its addresses until they expire.
func (h *Host) Crash() bool {
	if h.holder == nil {
		return false
	}
	h.holder = nil
	h.crashed = true
	h.machine.HolderStepped(Step{Ended: true})
	return true
}

// Restart undoes Crash. Like the real one, the new router ticks at once.
func (h *Host) Restart() {
	if h.crashed {
		h.crashed = false
		h.Update(h.node, h.Rows, 0)
		h.tick()
	}
}

// Leave ends the router and its addresses, as a loss of power or the removal of the node does.
func (h *Host) Leave() {
	h.holder = nil
	h.crashed = false
	h.Rows = nil
	h.LeaseDeadline = 0
	clear(h.expiries)
	h.machine.HolderStepped(Step{Ended: true})
}

// scheduleTick omits the ticks that can have no effect.
func (h *Host) scheduleTick() {
	h.ticking = h.IsBusy()
	if !h.ticking {
		return
	}
	h.machine.RunLater(int64(time.Second), func() {
		h.tick()
		h.scheduleTick()
	})
}

func (h *Host) tick() {
	if h.holder != nil && !h.machine.IsAsleep() {
		h.carryOut(Step{Ticked: true, Actions: h.holder.Tick(h.machine.BootTime(), h.Held())})
	}
}

// carryOut changes the kernel's addresses first, and then sends packets, whose answers may cause further steps.
func (h *Host) carryOut(step Step) {
	for _, action := range step.Actions {
		switch action.Verb {
		case netplan.Renew:
			h.expiries[action.Address] = h.machine.BootTime() + netplan.FloatingLifetimeSeconds*int64(time.Second)
		case netplan.Release:
			delete(h.expiries, action.Address)
		}
	}

	for _, action := range step.Actions {
		switch action.Verb {
		case netplan.Announce:
			h.announce(action.Address)
		case netplan.Probe:
			h.probe(action.Address)
		}
	}
	h.machine.HolderStepped(step)
}

func (h *Host) announce(a netip.Addr) {
	h.caches[a] = h
	for _, other := range h.machine.Neighbours() {
		other.receiveAnswer(a, h.Name)
	}
}

func (h *Host) probe(a netip.Addr) {
	if a.String() == PrinterAddress {
		h.receiveAnswer(a, "printer")
	} else if rival := h.Rival(a); rival != nil {
		h.receiveAnswer(a, rival.Name)
	}
}

func (h *Host) receiveAnswer(a netip.Addr, mac string) {
	if h.holder != nil && slices.Contains(h.holder.Addresses(), a) {
		h.carryOut(Step{Answered: a, Actions: h.holder.Answer(h.machine.BootTime(), a, mac)})
	}
}
