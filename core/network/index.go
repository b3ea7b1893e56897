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
	placedVMs sorted.Map[string, int]                   // by placedKey -> number of placed VMs
	nodes     sorted.Map[string, uint64]                // by nodeKeys
	portCount int                                       // of all published ranges

	services sorted.Map[string, serviceAddress] // service, network
	replicas sorted.Map[string, struct{}]       // service, name of a VM or container
	claims   sorted.Map[string, Claim]          // domain, name of a VM or container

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
		owners:    x.owners.Copy(),
		used:      runs{x.used.Copy()},
		macs:      x.macs.Copy(),
		users:     x.users.Copy(),
		published: x.published.Copy(),
		bound:     x.bound.Copy(),
		conflicts: x.conflicts.Copy(),
		placedVMs: x.placedVMs.Copy(),
		nodes:     x.nodes.Copy(),
		portCount: x.portCount,
		services:  x.services.Copy(),
		replicas:  x.replicas.Copy(),
		claims:    x.claims.Copy(),
		networks:  x.networks.Copy(),
		ranges:    runs{x.ranges.Copy()},
		subnets:   runs{x.subnets.Copy()},
	}
}

// String returns all entries, for comparisons in tests.
func (x *Index) String() string {
	return fmt.Sprint(
		x.owners.Keys(), x.owners.Values(),
		x.used.Keys(), x.used.Values(),
		x.macs.Keys(), x.macs.Values(),
		x.users.Keys(), x.users.Values(),
		x.published.Keys(), x.published.Values(),
		x.conflicts.Keys(), x.conflicts.Values(),
		x.placedVMs.Keys(), x.placedVMs.Values(),
		x.portCount,
		x.services.Keys(), x.services.Values(),
		x.replicas.Keys(),
		x.claims.Keys(), x.claims.Values(),
		x.bound.Keys(), x.bound.Values(),
		x.nodes.Keys(),
		x.networks.Keys(),
		x.ranges.Keys(), x.ranges.Values(),
		x.subnets.Keys(), x.subnets.Values(),
	)
}

// UpdateVM replaces the entries of the record old with those of now. Either may be nil.
func (x *Index) UpdateVM(old, now *logv1.VM) {
	// Nearly every entry of the log changes a VM, and leaves these pointers as they are.
	attachmentsChanged := !slices.Equal(old.GetAttachments(), now.GetAttachments())
	specChanged := old.GetSpec() != now.GetSpec()
	hostChanged := old.GetPlacement().GetNodeId() != now.GetPlacement().GetNodeId()
	publishingChanged := old.GetDeleting() != now.GetDeleting() || old.GetDeallocated() != now.GetDeallocated()

	if attachmentsChanged {
		x.updateAttachments(old, now)
	}
	if attachmentsChanged || specChanged {
		x.countReplicas(old, -1)
		x.countReplicas(now, +1)
	}
	if attachmentsChanged || specChanged || hostChanged {
		x.countPlaced(old, -1)
		x.countPlaced(now, +1)
	}
	if specChanged || publishingChanged {
		x.updatePorts(old, now)
	}
	if specChanged || publishingChanged || old.GetProject() != now.GetProject() {
		x.updateClaims(old, now)
	}
}

func (x *Index) updateAttachments(old, now *logv1.VM) {
	for _, a := range old.GetAttachments() {
		x.macs.Delete(a.Mac)
		x.users.Delete(userKey(old, a))
		if a.Address != "" {
			x.release(numberOf(a.Address))
		}
	}

	for _, a := range now.GetAttachments() {
		x.macs.Set(a.Mac, now.Name)
		x.users.Set(userKey(now, a), now.Name)
		if a.Address != "" {
			x.take(numberOf(a.Address), Owner{VM: now.Name})
		}
	}
}

// userKey returns the key of a VM's attachment in Index.users.
func userKey(vm *logv1.VM, a *logv1.Attachment) string {
	return a.Network + "/" + vm.Name + " " + a.Mac
}

// UpdateNode replaces the entries of the record old with those of now. Either may be nil.
func (x *Index) UpdateNode(old, now *logv1.Node) {
	oldTunnel := old.GetHost().GetTunnelAddress()
	newTunnel := now.GetHost().GetTunnelAddress()
	if oldTunnel != newTunnel {
		if oldTunnel != "" {
			x.release(numberOf(oldTunnel))
		}
		if newTunnel != "" {
			x.take(numberOf(newTunnel), Owner{Node: now.Id})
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
	if isIPv6(address) || used == x.IsTaken(address) {
		return
	}
	if used {
		x.take(numberOf(address), Owner{Floating: true})
	} else {
		x.release(numberOf(address))
	}
}

// IsTaken reports whether a valid IPv4 address has an owner. The result is false for IPv6.
func (x *Index) IsTaken(address string) bool {
	if isIPv6(address) {
		return false
	}
	_, taken := x.owners.Get(numberOf(address))
	return taken
}

func isIPv6(address string) bool { return strings.Contains(address, ":") }

// Owners returns the used addresses of a network with their owners, in ascending order.
func (x *Index) Owners(spec *logv1.NetworkSpec) iter.Seq2[string, Owner] {
	return func(yield func(string, Owner) bool) {
		if spec.GetCidr() == "" {
			return
		}
		addresses := poolOf(spec)
		x.owners.Ascend(addresses.first, func(number uint32, owner Owner) bool {
			if number > addresses.last {
				return false
			}
			return yield(addressOf(number).String(), owner)
		})
	}
}

// Users returns the number of interfaces that VMs have on a network, and the first name among those VMs.
func (x *Index) Users(network string) (vm string, count int) {
	count = x.users.Count(network+"/", network+"/\xff")
	if count > 0 {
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
func (x *Index) HostAddress(network *logv1.ClusterNetwork) (string, *logv1.Error) {
	if network == nil { // a damaged state
		return "", text.FailedPrecondition("", text.NetworkNotFound, vmspec.DefaultNetwork)
	}

	addresses := poolOf(network.Spec)
	number := addresses.last
	if first, _, used := x.used.with(number); used {
		number = first - 1
	}
	if !addresses.has(number) { // the gateway of the default network is its first address
		return "", errFull(network)
	}
	return addressOf(number).String(), nil
}

// lowestFree returns the lowest free address of a pool that is not in except.
func (x *Index) lowestFree(p pool, except []uint32) (uint32, bool) {
	for number := p.first; number <= p.last; number++ {
		if _, endOfRun, used := x.used.with(number); used {
			number = endOfRun
			continue
		}
		if number != p.gateway && !slices.Contains(except, number) {
			return number, true
		}
	}
	return 0, false
}

func (x *Index) take(number uint32, owner Owner) {
	x.owners.Set(number, owner)
	x.used.add(number, number)
}

func (x *Index) release(number uint32) {
	x.owners.Delete(number)
	x.used.remove(number, number)
}
