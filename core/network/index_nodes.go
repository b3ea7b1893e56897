package network

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The values by which Index.nodes finds a node.
const (
	byAddress        = "api"
	byPublicKey      = "key"
	byMachineAddress = "ip"
	byPort           = "port"
	byRoute          = "route"
	byFirewall       = "firewall" // without a value
)

// nodeKeys returns the keys of a node in Index.nodes: the kind of value, the quoted value, and the id. The node may be nil.
func nodeKeys(node *logv1.Node) (keys []string) {
	if node == nil {
		return nil
	}
	add := func(kind, value string) { keys = append(keys, fmt.Sprintf("%s%q%020d", kind, value, node.Id)) }

	network := node.Host.GetNetwork()
	for _, prefix := range network.GetAddresses() {
		address, _, _ := strings.Cut(prefix, "/")
		add(byMachineAddress, address)
	}
	if node.Lost {
		return keys
	}

	add(byAddress, node.Address)
	add(byPublicKey, string(network.GetPublicKey()))
	if mayFilter(node) {
		add(byFirewall, "")
	}
	for _, port := range portsOfNode(node) {
		add(byPort, sortablePort(port))
	}
	for _, route := range parseRoutes("", NodeRanges(node)) {
		add(byRoute, sortableRoute(route.Prefix))
	}
	return keys
}

func sortablePort(port uint32) string { return fmt.Sprintf("%05d", port) }

func sortableRoute(p netip.Prefix) string { return fmt.Sprintf("%x/%02d", p.Addr().As4(), p.Bits()) }

// haveSameAddresses reports whether two versions of a node have the same addresses and the same network. Either may be nil.
func haveSameAddresses(a, b *logv1.Node) bool {
	if a == nil || b == nil {
		return false
	}
	if a.Lost != b.Lost || (a.Host == nil) != (b.Host == nil) {
		return false
	}
	if a.Address != b.Address || !slices.Equal(a.MachineAddresses, b.MachineAddresses) {
		return false
	}
	if !slices.Equal(a.UnacceptedAddresses, b.UnacceptedAddresses) {
		return false
	}

	networkA := a.Host.GetNetwork()
	networkB := b.Host.GetNetwork()
	return networkA == networkB || logv1.Equal(networkA, networkB)
}

// firstNodeBetween returns the node with the lowest value from first to last, or 0. The values must need no quoting.
func (x *Index) firstNodeBetween(kind, first, last string) (found uint64) {
	x.nodes.Ascend(kind+`"`+first, func(key string, id uint64) bool {
		if key < kind+`"`+last+"\xff" {
			found = id
		}
		return false
	})
	return found
}

// nodeWithRoute returns a node with a range that overlaps an IPv4 prefix, or 0. See usedRange.conflictsWith.
func (x *Index) nodeWithRoute(p netip.Prefix, shortest int) uint64 {
	// A route that overlaps the prefix either contains it, or lies within it.
	for bits := shortest; bits < p.Bits(); bits++ {
		wider := netip.PrefixFrom(p.Addr(), bits).Masked()
		for id := range x.nodesWith(byRoute, sortableRoute(wider)) {
			return id
		}
	}

	lastAddress := netip.PrefixFrom(addressOf(lastOf(p)), 32)
	return x.firstNodeBetween(byRoute, sortableRoute(p), sortableRoute(lastAddress))
}

func (x *Index) nodesWith(kind, value string) iter.Seq[uint64] {
	prefix := kind + strconv.Quote(value)
	return func(yield func(uint64) bool) {
		x.nodes.Ascend(prefix, func(key string, id uint64) bool { return strings.HasPrefix(key, prefix) && yield(id) })
	}
}

func (x *Index) hasNodeWith(kind, value string) bool {
	for range x.nodesWith(kind, value) {
		return true
	}
	return false
}

// NodesAt yields the nodes that listen at HOST:PORT and are not lost, by ascending id.
func (x *Index) NodesAt(address string) iter.Seq[uint64] { return x.nodesWith(byAddress, address) }

// HasPublicKey reports whether a node that is not lost has a WireGuard key.
func (x *Index) HasPublicKey(key []byte) bool { return x.hasNodeWith(byPublicKey, string(key)) }

// FilteringHosts yields the hosts with root whose firewalls may block a published port, by ascending id.
func (x *Index) FilteringHosts() iter.Seq[uint64] { return x.nodesWith(byFirewall, "") }
