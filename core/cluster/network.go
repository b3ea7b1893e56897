package cluster

import (
	"fmt"
	"net/netip"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The spec of a network never changes. The addresses in use are in the VMs' records (attach.go), and
// the free ones are derived from both (address.go).

// Network returns a network by its name, or nil.
func (s *State) Network(name string) *logv1.ClusterNetwork {
	return getRecord[*logv1.ClusterNetwork](s, networkKey(name))
}

// Networks calls f for every network by name until f returns false.
func (s *State) Networks(f func(*logv1.ClusterNetwork) bool) { ascendRecords(s, networkPrefix, "", f) }

func networkKey(name string) string { return networkPrefix + name }

func noNetwork(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NetworkNotFound, name)
}

func networkResponse(n *logv1.ClusterNetwork) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Network{Network: n}}
}

func (tx *tx) createNetwork(op *logv1.CreateNetworkOp) *logv1.Response {
	if err := vmspec.ValidateNetwork(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if tx.Network(op.Name) != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NetworkExists, op.Name)
	}
	spec := clone(op.Spec)
	p := vmspec.PoolOf(spec)
	if spec.Gateway == "" {
		spec.Gateway = addressText(p.Gateway)
	}
	if spec.Bridge == "" {
		spec.Bridge = bridgeName(tx.meta.ClusterId, op.Name)
	}
	if resp := tx.checkOverlap(spec, p, op.Spec.Bridge != ""); resp != nil {
		return resp
	}
	n := &logv1.ClusterNetwork{Name: op.Name, Uid: fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index), Spec: spec, CreateTime: tx.wallTime()}
	tx.putRecord(networkKey(n.Name), n)
	tx.addEvent("NetworkCreated", "", "", text.NetworkCreated.With(n.Name, spec.Cidr))
	return networkResponse(n)
}

// checkOverlap refuses an address range that overlaps another network, on any bridge, because a host
// has one route per address. Overlap with a host's own subnets is refused too, unless the operator
// named the bridge, which may be attached to that subnet.
func (s *State) checkOverlap(spec *logv1.NetworkSpec, p vmspec.Pool, named bool) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	var refusal *logv1.Response
	s.Networks(func(n *logv1.ClusterNetwork) bool {
		if vmspec.PoolOf(n.Spec).Overlaps(p) {
			refusal = refuse(code, text.NetworkOverlaps, spec.Cidr, n.Name, n.Spec.Cidr, n.Spec.Bridge)
		}
		return refusal == nil
	})
	if refusal == nil && !named {
		s.Nodes(func(n *logv1.Node) bool {
			for _, subnet := range n.GetHost().GetFacts().GetSubnets() {
				own, err := netip.ParsePrefix(subnet)
				if mine := netip.MustParsePrefix(spec.Cidr); err == nil && own.Overlaps(mine) {
					refusal = refuse(code, text.HostRangeOverlaps, spec.Cidr, own.Masked(), n.Name)
				}
			}
			return refusal == nil
		})
	}
	return refusal
}

func (tx *tx) deleteNetwork(op *logv1.DeleteNetworkOp) *logv1.Response {
	n := tx.Network(op.Name)
	if n == nil {
		return noNetwork(op.Name)
	}
	holder, count := "", 0
	tx.Addresses(op.Name, func(address, vm string) bool {
		if count++; holder == "" {
			holder = text.VMHas.With(vm, address)
		}
		return true
	})
	if count > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NetworkInUse, count, op.Name, holder)
	}
	tx.deleteRecord(networkKey(op.Name))
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_NETWORK, Uid: n.Uid, Name: n.Name})
	tx.addEvent("NetworkDeleted", "", "", text.NetworkDeleted.With(op.Name))
	return networkResponse(n)
}

// Addresses calls f for every address of a network that a VM has, in their order,
// until f returns false.
func (s *State) Addresses(network string, f func(address, vm string) bool) {
	prefix := network + "\x00"
	s.idx.AddressOwners.Ascend(prefix, func(k, uid string) bool {
		if len(k) != len(prefix)+4 || k[:len(prefix)] != prefix {
			return false
		}
		return f(addressText(vmspec.NumberOf(k[len(prefix):])), s.VMByUID(uid).GetName())
	})
}

// bridgeName returns the default bridge name of a network. The 13 characters differ between networks
// and clusters, and from the names of Blixard's other interfaces.
func bridgeName(cluster, network string) string {
	const digits = "abcdefghijklmnopqrstuvwxyz234567"
	h := recordHash(cluster+" "+network, []byte("bridge"))
	b := []byte("bb-----------")
	for i := len(b) - 1; i > 1; i-- {
		b[i], h = digits[h&31], h>>5
	}
	return string(b)
}

func addressText(n uint32) string {
	return netip.AddrFrom4([4]byte{byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)}).String()
}

// NetworkUse returns how many addresses a network has for VMs, and how many of them are in use.
func (s *State) NetworkUse(name string) (size, used uint32) {
	n := s.Network(name)
	if n == nil {
		return 0, 0
	}
	p := vmspec.PoolOf(n.Spec)
	free := uint32(0)
	s.eachFreeRun(name, func(first, last uint32) bool {
		free += last - first + 1
		return true
	})
	return p.Size(), p.Size() - free
}
