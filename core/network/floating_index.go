package network

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/sorted"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// FloatingIndex finds the nodes that matter for an address. The zero value is empty.
type FloatingIndex struct {
	nodes sorted.Map[string, uint64] // by floatingKeys
}

// Copy returns an independent copy in constant time.
func (x *FloatingIndex) Copy() FloatingIndex { return FloatingIndex{x.nodes.Copy()} }

// String returns all entries, for comparisons in tests.
func (x *FloatingIndex) String() string { return fmt.Sprint(x.nodes.Keys()) }

// Update replaces the entries of the record old with those of now. Either may be nil.
func (x *FloatingIndex) Update(old, now *logv1.Node) {
	if standing(old) == standing(now) && haveSameAddresses(old, now) {
		return
	}
	for _, key := range floatingKeys(old) {
		x.nodes.Delete(key)
	}
	for _, key := range floatingKeys(now) {
		x.nodes.Set(key, now.Id)
	}
}

// floatingKeys returns a key for each address and each subnet of a node. The best holders of a subnet come first.
func floatingKeys(node *logv1.Node) (keys []string) {
	if node == nil {
		return nil
	}

	keys = append(keys, fmt.Sprintf("%s %020d", HostOf(node.Address), node.Id))
	belowReady := ready - standing(node)
	missedPeers := len(node.Host.GetNetwork().GetUnreachablePeers())
	for _, own := range machineAddresses(node) {
		prefix, _ := netip.ParsePrefix(own)
		addressKey := fmt.Sprintf("%s %020d", prefix.Addr(), node.Id)
		closed := len(floatingPorts{address: prefix.Addr()}.closedOn(node))
		subnetKey := fmt.Sprintf("%s %d %03d %010d %020d", prefix.Masked(), belowReady, closed, missedPeers, node.Id)
		keys = append(keys, addressKey, subnetKey)
	}
	return keys
}

// near returns the nodes that have an address, and the best others of each subnet that contains it, by ascending id.
// One of them holds no address, if there is such a host.
func (x *FloatingIndex) near(a netip.Addr) (ids []uint64) {
	add := func(prefix string, limit int) {
		x.nodes.Ascend(prefix, func(key string, id uint64) bool {
			limit--
			if limit < 0 || !strings.HasPrefix(key, prefix) {
				return false
			}
			ids = append(ids, id)
			return true
		})
	}

	add(a.String()+" ", x.nodes.Len())

	// Even without the owners and the holders of all floating addresses, one host of a subnet must remain.
	perSubnet := len(ids) + record.CurrentLimits().FloatingAddresses + 1
	for bits := range a.BitLen() + 1 {
		subnet := netip.PrefixFrom(a, bits).Masked()
		add(subnet.String()+" ", perSubnet)
	}

	slices.Sort(ids)
	return slices.Compact(ids)
}

// nodesNear returns the records for FloatingIndex.near.
func (s FloatingView) nodesNear(a netip.Addr) (nodes []*logv1.Node) {
	for _, id := range s.Index.near(a) {
		nodes = append(nodes, s.Node(id))
	}
	return nodes
}
