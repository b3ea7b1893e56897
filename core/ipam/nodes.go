package ipam

import (
	"fmt"
	"iter"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The values by which Index.nodes finds a node.
const (
	byAddress        = "api"
	byPublicKey      = "key"
	byMachineAddress = "ip"
)

// nodeKeys returns the keys of a node in Index.nodes: the kind of value, the quoted value, and the id. The node may be nil.
func nodeKeys(n *logv1.Node) (keys []string) {
	add := func(kind, value string) { keys = append(keys, fmt.Sprintf("%s%q%020d", kind, value, n.Id)) }
	network := n.GetHost().GetNetwork()
	for _, prefix := range network.GetAddresses() {
		address, _, _ := strings.Cut(prefix, "/")
		add(byMachineAddress, address)
	}
	if n != nil && !n.Lost {
		add(byAddress, n.Address)
		add(byPublicKey, string(network.GetPublicKey()))
	}
	return keys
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
