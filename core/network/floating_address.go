package network

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// FloatingSite is the part of the state that the decisions depend on.
type FloatingSite struct {
	Addresses []*logv1.FloatingAddress
	// Owners has the addresses of VMs, and their published ports.
	Owners *Index
	Index  *FloatingIndex
	// Node returns a node, or nil.
	Node func(id uint64) *logv1.Node
	// IsHeldBack reports whether a host may still run the VMs from before a restore.
	IsHeldBack func(*logv1.Node) bool
}

// CanonicalAddress returns an address as the state stores it, or an INVALID error.
func CanonicalAddress(address string) (string, *logv1.Error) {
	a, err := netip.ParseAddr(address)
	if a = a.Unmap(); err != nil || !a.IsGlobalUnicast() || a.Zone() != "" {
		return "", text.Invalid("address", text.FloatingInvalid, address)
	}
	return a.String(), nil
}

// HostOf returns the host of HOST:PORT in the form of CanonicalAddress, or "" for a DNS name.
func HostOf(hostPort string) string {
	if a, err := netip.ParseAddrPort(hostPort); err == nil {
		return a.Addr().Unmap().String()
	}
	return ""
}

// CheckAdd returns why an address can't be added, or nil. An address that was found in use may be added again.
func (s FloatingSite) CheckAdd(address string) *logv1.Error {
	if canonical, _ := CanonicalAddress(address); canonical == "" || canonical != address {
		return text.Invalid("address", text.FloatingInvalid, address)
	}
	old := s.find(address)
	limit := record.CurrentLimits().FloatingAddresses
	switch {
	case old != nil && old.UsedBy == "":
		return text.Error(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, "", text.FloatingExists, address)
	case old == nil && len(s.Addresses) >= limit:
		return text.Error(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", text.FloatingLimit, limit)
	case old == nil && s.Owners.IsTaken(address):
		return text.FailedPrecondition("", text.FloatingInNetwork, address)
	}
	a := netip.MustParseAddr(address)
	hasHost := false
	for _, n := range s.nodesNear(a) {
		if !n.Lost && (HostOf(n.Address) == address || hasAddress(n, a)) {
			return text.FailedPrecondition("", text.FloatingOfNode, address, n.Name)
		}
		if subnet, ok := hostSubnetOf(n, a); ok && isReserved(a, subnet) {
			return text.FailedPrecondition("", text.FloatingReserved, address, subnet.String())
		}
		hasHost = hasHost || rankOf(n, a) > unfit
	}
	if !hasHost {
		return text.FailedPrecondition("", text.FloatingNoHost, address)
	}
	return nil
}

// CheckDelete returns why an address can't be deleted, or nil. uid may be empty.
func (s FloatingSite) CheckDelete(address, uid string) *logv1.Error {
	old := s.find(address)
	vm := s.Owners.PublisherAt(address)
	switch {
	case old == nil:
		return text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", text.FloatingNotFound, address)
	case uid != "" && uid != old.Uid:
		return text.Error(logv1.ErrorCode_ERROR_CODE_CONFLICT, "", text.UIDDiffers, address, old.Uid, uid)
	case vm != "" && old.Verified:
		return text.FailedPrecondition("", text.FloatingHasPorts, address, vm)
	}
	return nil
}

// CheckJoin returns why a machine can't join with its addresses, or nil. The holder of a floating address
// would take the packets of a machine that has the same one.
func (s FloatingSite) CheckJoin(op *logv1.AddNodeOp) *logv1.Error {
	for _, f := range s.Addresses {
		a := netip.MustParseAddr(f.Address)
		switch {
		case f.UsedBy != "":
		case HostOf(op.Address) == f.Address:
			return text.FailedPrecondition("", text.FloatingAdvertised, f.Address)
		case slices.Contains(op.Routes, netip.PrefixFrom(a, a.BitLen()).String()):
			return text.FailedPrecondition("", text.FloatingOfMachine, f.Address)
		}
	}
	return nil
}

func (s FloatingSite) find(address string) *logv1.FloatingAddress {
	if i := slices.IndexFunc(s.Addresses, func(f *logv1.FloatingAddress) bool { return f.Address == address }); i >= 0 {
		return s.Addresses[i]
	}
	return nil
}

func hasAddress(n *logv1.Node, a netip.Addr) bool {
	return slices.ContainsFunc(machineAddresses(n), func(own string) bool {
		p, _ := netip.ParsePrefix(own)
		return p.Addr() == a
	})
}

// hostSubnetOf returns the narrowest subnet of a host that contains an address.
func hostSubnetOf(n *logv1.Node, a netip.Addr) (subnet netip.Prefix, ok bool) {
	for _, own := range n.Host.GetNetwork().GetAddresses() {
		if p, _ := netip.ParsePrefix(own); p.Contains(a) && p.Bits() > subnet.Bits() {
			subnet = p.Masked()
		}
	}
	return subnet, subnet.IsValid()
}

// isReserved reports whether an address is the first of its subnet, or the IPv4 broadcast address. A subnet
// of two addresses has neither (RFC 3021, RFC 6164).
func isReserved(a netip.Addr, subnet netip.Prefix) bool {
	if a.BitLen()-subnet.Bits() < 2 {
		return false
	}
	hostBits := ^uint32(0) >> subnet.Bits()
	return a == subnet.Addr() || a.Is4() && binary.BigEndian.Uint32(a.AsSlice())&hostBits == hostBits
}
