package network

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/sorted"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Index has the owners of addresses and published ports. The zero value is empty.
type Index struct {
	owners    sorted.Map[uint32, Owner]
	used      runs                                      // the keys of owners
	macs      sorted.Map[string, string]                // MAC address -> name of a VM
	users     sorted.Map[string, string]                // network, name of a VM, MAC address -> that name
	published sorted.Map[string, publication]           // by portKey
	bound     sorted.Map[string, publication]           // by boundKey, for each port that is limited to an address
	conflicts sorted.Map[string, []*logv1.PortConflict] // VM uid, node -> what the host has reported
	members   sorted.Map[string, int]                   // by memberKey -> number of placed VMs
	nodes     sorted.Map[string, uint64]                // by nodeKeys
	portCount int                                       // of all published ranges

	services sorted.Map[string, serviceAddress] // service, network
	replicas sorted.Map[string, struct{}]       // service, name of a VM

	networks        sorted.Map[uint32, *logv1.ClusterNetwork] // by the first address of their range
	ranges, subnets runs                                      // the IPv4 addresses, and the numbers of the IPv6 subnets, of all networks
}

// Owner is the VM, the service or the host that has an address, or the cluster for a floating one.
type Owner struct {
	// VM is a name; empty for a host.
	VM       string
	Node     uint64
	Floating bool
	Service  string
}

// Copy returns an independent copy in constant time.
func (x *Index) Copy() Index {
	return Index{
		*x.owners.Copy(), runs{*x.used.Copy()}, *x.macs.Copy(), *x.users.Copy(), *x.published.Copy(), *x.bound.Copy(), *x.conflicts.Copy(),
		*x.members.Copy(), *x.nodes.Copy(), x.portCount, *x.services.Copy(), *x.replicas.Copy(),
		*x.networks.Copy(), runs{*x.ranges.Copy()}, runs{*x.subnets.Copy()},
	}
}

// String returns all entries, for comparisons in tests.
func (x *Index) String() string {
	return fmt.Sprint(x.owners.Keys(), x.owners.Values(), x.used.Keys(), x.used.Values(), x.macs.Keys(), x.macs.Values(), x.users.Keys(), x.users.Values(),
		x.published.Keys(), x.published.Values(), x.conflicts.Keys(), x.conflicts.Values(), x.members.Keys(), x.members.Values(), x.portCount,
		x.services.Keys(), x.services.Values(), x.replicas.Keys(), x.bound.Keys(), x.bound.Values(), x.nodes.Keys(),
		x.networks.Keys(), x.ranges.Keys(), x.ranges.Values(), x.subnets.Keys(), x.subnets.Values())
}

// UpdateVM replaces the entries of the record old with those of now. Either may be nil.
func (x *Index) UpdateVM(old, now *logv1.VM) {
	// Nearly every entry of the log changes a VM, and leaves these pointers as they are.
	sameAddresses := slices.Equal(old.GetAttachments(), now.GetAttachments())
	if !sameAddresses {
		for _, a := range old.GetAttachments() {
			x.macs.Delete(a.Mac)
			x.users.Delete(a.Network + "/" + old.Name + " " + a.Mac)
			if a.Address != "" {
				x.release(numberOf(a.Address))
			}
		}
		for _, a := range now.GetAttachments() {
			x.macs.Set(a.Mac, now.Name)
			x.users.Set(a.Network+"/"+now.Name+" "+a.Mac, now.Name)
			if a.Address != "" {
				x.take(numberOf(a.Address), Owner{VM: now.Name})
			}
		}
	}
	if !sameAddresses || old.GetSpec() != now.GetSpec() {
		x.countReplica(old, -1)
		x.countReplica(now, +1)
	}
	if !sameAddresses || old.GetPlacement().GetNodeId() != now.GetPlacement().GetNodeId() || old.GetSpec() != now.GetSpec() {
		x.countMember(old, -1)
		x.countMember(now, +1)
	}
	if old.GetSpec() != now.GetSpec() || old.GetDeleting() != now.GetDeleting() || old.GetDeallocated() != now.GetDeallocated() {
		x.updatePorts(old, now)
	}
}

// UpdateNode replaces the entries of the record old with those of now. Either may be nil.
func (x *Index) UpdateNode(old, now *logv1.Node) {
	was := old.GetHost().GetTunnelAddress()
	is := now.GetHost().GetTunnelAddress()
	if was != is {
		if was != "" {
			x.release(numberOf(was))
		}
		if is != "" {
			x.take(numberOf(is), Owner{Node: now.Id})
		}
	}
	if old.GetHost().GetNetwork() != now.GetHost().GetNetwork() || old.GetName() != now.GetName() {
		x.updateConflicts(old, now)
	}
	if !haveSameAddresses(old, now) {
		for _, key := range nodeKeys(old) {
			x.nodes.Delete(key)
		}
		for _, key := range nodeKeys(now) {
			x.nodes.Set(key, now.Id)
		}
	}
}

// Reserve marks a floating address as used or free. A network on a bridge can share its range with the hosts.
func (x *Index) Reserve(address string, used bool) {
	if strings.Contains(address, ":") || used == x.IsTaken(address) {
		return
	}
	if used {
		x.take(numberOf(address), Owner{Floating: true})
	} else {
		x.release(numberOf(address))
	}
}

// IsTaken reports whether a valid IPv4 address has an owner. The result is false for IPv6.
func (x *Index) IsTaken(address string) (taken bool) {
	if !strings.Contains(address, ":") {
		_, taken = x.owners.Get(numberOf(address))
	}
	return taken
}

// Owners returns the used addresses of a network with their owners, in ascending order.
func (x *Index) Owners(spec *logv1.NetworkSpec) iter.Seq2[string, Owner] {
	return func(yield func(string, Owner) bool) {
		if spec.GetCidr() == "" {
			return
		}
		p := poolOf(spec)
		x.owners.Ascend(p.first, func(n uint32, o Owner) bool { return n <= p.last && yield(addressOf(n).String(), o) })
	}
}

// Users returns the number of interfaces that VMs have on a network, and the first name among those VMs.
func (x *Index) Users(network string) (vm string, count int) {
	if count = x.users.Count(network+"/", network+"/\xff"); count > 0 {
		x.users.Ascend(network+"/", func(_, name string) bool {
			vm = name
			return false
		})
	}
	return vm, count
}

// Use returns how many addresses a network can give out, and how many of them are in use.
func (x *Index) Use(spec *logv1.NetworkSpec) (size, used uint32) {
	if spec.GetCidr() == "" {
		return 0, 0
	}
	p := poolOf(spec)
	return p.size(), uint32(x.owners.Count(p.first, p.last+1))
}

// HostAddress returns the highest free address of the default network, so that VMs get the low ones.
func (x *Index) HostAddress(n *logv1.ClusterNetwork) (string, *logv1.Error) {
	if n == nil { // a damaged state
		return "", text.FailedPrecondition("", text.NetworkNotFound, vmspec.DefaultNetwork)
	}
	p := poolOf(n.Spec)
	a := p.last
	if first, _, used := x.used.with(a); used {
		a = first - 1
	}
	if !p.has(a) { // the gateway of the default network is its first address
		return "", errFull(n)
	}
	return addressOf(a).String(), nil
}

// lowestFree returns the lowest free address of a pool that is not in except.
func (x *Index) lowestFree(p pool, except []uint32) (uint32, bool) {
	for a := p.first; a <= p.last; a++ {
		if _, last, used := x.used.with(a); used {
			a = last
		} else if a != p.gateway && !slices.Contains(except, a) {
			return a, true
		}
	}
	return 0, false
}

func (x *Index) take(n uint32, o Owner) {
	x.owners.Set(n, o)
	x.used.add(n, n)
}

func (x *Index) release(n uint32) {
	x.owners.Delete(n)
	x.used.remove(n, n)
}
