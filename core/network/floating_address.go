package network

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// FloatingView is the part of the state that the decisions depend on.
type FloatingView struct {
	Addresses []*logv1.FloatingAddress
	// Owners has the addresses of VMs, and their published ports.
	Owners *Index
	Index  *FloatingIndex
	// Node returns a node, or nil.
	Node func(id uint64) *logv1.Node
	// Replicas returns the VMs and containers of a service.
	Replicas func(service string) []*logv1.VM
	// IsBlockedByRestore reports whether a host may still run the VMs from before a restore.
	IsBlockedByRestore func(*logv1.Node) bool
}

// CanonicalAddress returns an address as the state stores it, or an INVALID error.
func CanonicalAddress(address string) (string, *logv1.Error) {
	parsed, err := netip.ParseAddr(address)
	parsed = parsed.Unmap()
	isUsable := err == nil && parsed.IsGlobalUnicast() && parsed.Zone() == ""
	if !isUsable {
		return "", text.Invalid("address", text.FloatingInvalid, address)
	}
	return parsed.String(), nil
}

// HostOf returns the host of HOST:PORT in the form of CanonicalAddress, or "" for a DNS name.
func HostOf(hostPort string) string {
	if a, err := netip.ParseAddrPort(hostPort); err == nil {
		return a.Addr().Unmap().String()
	}
	return ""
}

// CheckAdd returns why an address can't be added, or nil. An address that was found in use may be added again.
func (s FloatingView) CheckAdd(address string) *logv1.Error {
	if canonical, err := CanonicalAddress(address); err != nil || canonical != address {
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
	return s.checkNearNodes(address)
}

// checkNearNodes refuses an address that a node has, that a host's subnet reserves, or that no host can hold.
func (s FloatingView) checkNearNodes(address string) *logv1.Error {
	parsed := netip.MustParseAddr(address)
	hasHost := false
	for _, node := range s.nodesNear(parsed) {
		if ownsAddress(node, parsed) {
			return text.FailedPrecondition("", text.FloatingOfNode, address, node.Name)
		}
		if subnet, ok := hostSubnetOf(node, parsed); ok && isReserved(parsed, subnet) {
			return text.FailedPrecondition("", text.FloatingReserved, address, subnet.String())
		}
		if rankOf(node, parsed) > unfit {
			hasHost = true
		}
	}

	if !hasHost {
		return text.FailedPrecondition("", text.FloatingNoHost, address)
	}
	return nil
}

// CheckExists returns an error unless the cluster has an address. uid may be empty.
func (s FloatingView) CheckExists(address, uid string) *logv1.Error {
	old := s.find(address)
	switch {
	case old == nil:
		return text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", text.FloatingNotFound, address)
	case uid != "" && uid != old.Uid:
		return text.Error(logv1.ErrorCode_ERROR_CODE_CONFLICT, "", text.UIDDiffers, address, old.Uid, uid)
	}
	return nil
}

// CheckDelete returns why an address can't be deleted, or nil. uid may be empty.
func (s FloatingView) CheckDelete(address, uid string) *logv1.Error {
	if err := s.CheckExists(address, uid); err != nil {
		return err
	}
	if publisher := s.Owners.PublisherAt(address); publisher != "" && s.find(address).Verified {
		return text.FailedPrecondition("", text.FloatingHasPorts, address, publisher)
	}
	return nil
}

// CheckJoin returns why a machine can't join with its addresses, or nil. The holder of a floating address
// would take the packets of a machine that has the same one.
func (s FloatingView) CheckJoin(op *logv1.AddNodeOp) *logv1.Error {
	for _, floating := range s.Addresses {
		if floating.UsedBy != "" { // no host takes it
			continue
		}

		if HostOf(op.Address) == floating.Address {
			return text.FailedPrecondition("", text.FloatingAdvertised, floating.Address)
		}
		address := netip.MustParseAddr(floating.Address)
		hostRoute := netip.PrefixFrom(address, address.BitLen())
		if slices.Contains(op.Routes, hostRoute.String()) {
			return text.FailedPrecondition("", text.FloatingOfMachine, floating.Address)
		}
	}
	return nil
}

func (s FloatingView) find(address string) *logv1.FloatingAddress {
	for _, floating := range s.Addresses {
		if floating.Address == address {
			return floating
		}
	}
	return nil
}

// ownsAddress reports whether a node that is not lost advertises an address, or has reported it as its own.
func ownsAddress(n *logv1.Node, a netip.Addr) bool {
	return !n.Lost && (HostOf(n.Address) == a.String() || hasAddress(n, a))
}

func hasAddress(n *logv1.Node, a netip.Addr) bool {
	return slices.ContainsFunc(machineAddresses(n), func(own string) bool {
		p, _ := netip.ParsePrefix(own)
		return p.Addr() == a
	})
}

// hostSubnetOf returns the narrowest subnet of a host that contains an address.
func hostSubnetOf(n *logv1.Node, a netip.Addr) (subnet netip.Prefix, ok bool) {
	for _, own := range without(n.Host.GetNetwork().GetAddresses(), n.UnacceptedAddresses) {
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
	if a == subnet.Addr() {
		return true
	}
	mask := hostMask(subnet.Bits())
	return a.Is4() && binary.BigEndian.Uint32(a.AsSlice())&mask == mask
}
