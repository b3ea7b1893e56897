package cluster

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The index of free addresses is derived from the networks and the VMs' attachments:
//
//	free = pool - { a : some VM holds a }
//
// No record marks an address as free, so addresses can't leak. The index stores maximal runs of
// consecutive addresses. Finding the lowest address, taking one and releasing one each cost O(log
// n).

// addressKey returns the index key of address n in a network.
func addressKey(network string, n uint32) string { return network + "\x00" + sortKey(uint64(n))[4:] }

// eachFreeRun calls f for each run of free addresses in a network, in order.
func (s *State) eachFreeRun(network string, f func(first, last uint32) bool) {
	prefix := network + "\x00"
	s.idx.FreeRanges.Ascend(prefix, func(k string, last uint32) bool {
		return strings.HasPrefix(k, prefix) && f(vmspec.NumberOf(k[len(prefix):]), last)
	})
}

// lowestFree returns the lowest free address of a network that is not listed in but.
func (s *State) lowestFree(network string, but []uint32) (address uint32, ok bool) {
	s.eachFreeRun(network, func(first, last uint32) bool {
		for address = first; ; address++ {
			if ok = !slices.Contains(but, address); ok || address == last {
				return !ok
			}
		}
	})
	return address, ok
}

// freeRunWith returns the run of free addresses that contains n.
func (s *State) freeRunWith(network string, n uint32) (first, last uint32, ok bool) {
	prefix := network + "\x00"
	s.idx.FreeRanges.Descend(addressKey(network, n), func(k string, end uint32) bool {
		if ok = strings.HasPrefix(k, prefix) && end >= n; ok {
			first, last = vmspec.NumberOf(k[len(prefix):]), end
		}
		return false
	})
	return first, last, ok
}

// takeAddress removes an address from the free runs.
func (s *State) takeAddress(network string, n uint32) {
	first, last, ok := s.freeRunWith(network, n)
	if !ok {
		return // Load may see a VM before its network
	}
	s.idx.FreeRanges.Delete(addressKey(network, first))
	if first < n {
		s.idx.FreeRanges.Set(addressKey(network, first), n-1)
	}
	if n < last {
		s.idx.FreeRanges.Set(addressKey(network, n+1), last)
	}
}

// releaseAddress returns an address to the free runs, and merges adjacent runs.
func (s *State) releaseAddress(network string, n uint32) {
	net := s.Network(network)
	if net == nil || !vmspec.PoolOf(net.Spec).Has(n) {
		return
	}
	first, last := n, n
	if f, _, ok := s.freeRunWith(network, n-1); ok {
		first = f
	}
	if l, ok := s.idx.FreeRanges.Get(addressKey(network, n+1)); ok {
		last = l
		s.idx.FreeRanges.Delete(addressKey(network, n+1))
	}
	s.idx.FreeRanges.Set(addressKey(network, first), last)
}

// reindexNetwork builds the free runs of a new network, or deletes those of a deleted one. During
// Load, a new network may already have addresses in use.
func (s *State) reindexNetwork(o, n *logv1.ClusterNetwork) {
	if o != nil && n != nil {
		return // the pool of a network never changes
	}
	if o != nil {
		var keys []string
		s.eachFreeRun(o.Name, func(first, _ uint32) bool {
			keys = append(keys, addressKey(o.Name, first))
			return true
		})
		for _, k := range keys {
			s.idx.FreeRanges.Delete(k)
		}
		return
	}
	p := vmspec.PoolOf(n.Spec)
	from, prefix := p.First, n.Name+"\x00"
	until := func(n32 uint32, name string) { // adds the run that ends before the used address n32
		if from < n32 {
			s.idx.FreeRanges.Set(addressKey(name, from), n32-1)
		}
		from = n32 + 1
	}
	gateway := false
	s.idx.AddressOwners.Ascend(prefix, func(k, _ string) bool {
		if !strings.HasPrefix(k, prefix) {
			return false
		}
		a := vmspec.NumberOf(k[len(prefix):])
		if !gateway && p.Gateway < a {
			until(p.Gateway, n.Name)
			gateway = true
		}
		until(a, n.Name)
		return true
	})
	if !gateway {
		until(p.Gateway, n.Name)
	}
	until(p.Last+1, n.Name)
}

// reindexAttachments updates the indexes of IP and MAC addresses when a VM changes from o to n.
func (s *State) reindexAttachments(o, n *logv1.VM) {
	if sameAttachments(o, n) {
		return
	}
	for _, a := range o.GetAttachments() {
		s.idx.MACOwners.Delete(a.Mac)
		if a.Network == "" {
			continue
		}
		ip := vmspec.AddressNumber(netip.MustParseAddr(a.Address))
		s.idx.AddressOwners.Delete(addressKey(a.Network, ip))
		s.releaseAddress(a.Network, ip)
	}
	for _, a := range n.GetAttachments() {
		s.idx.MACOwners.Set(a.Mac, n.Uid)
		if a.Network == "" {
			continue
		}
		ip := vmspec.AddressNumber(netip.MustParseAddr(a.Address))
		s.idx.AddressOwners.Set(addressKey(a.Network, ip), n.Uid)
		s.takeAddress(a.Network, ip)
	}
}

// sameAttachments reports whether o and n hold the same addresses. Nearly every entry calls it, so
// it compares pointers first.
func sameAttachments(o, n *logv1.VM) bool {
	a, b := o.GetAttachments(), n.GetAttachments()
	if len(a) != len(b) || len(a) > 0 && o.GetUid() != n.GetUid() {
		return false
	}
	for i := range a {
		x, y := a[i], b[i]
		if x != y && (x.Network != y.Network || x.Address != y.Address || x.Mac != y.Mac) {
			return false
		}
	}
	return true
}
