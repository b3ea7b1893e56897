package backend

import (
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// ServerAddresses returns the addresses of the servers that a node has stored, the leader's first.
func ServerAddresses(st core.Status) (list []string) {
	for _, n := range st.Servers {
		switch {
		case n.Address == "":
		case n.Id == st.Leader:
			list = slices.Insert(list, 0, n.Address)
		default:
			list = append(list, n.Address)
		}
	}
	return list
}

// Servers returns the contacts of the servers in a state.
func Servers(view *cluster.State) (list []*logv1.Node) {
	view.Servers(func(n *logv1.Node) bool {
		list = append(list, core.Contact(n))
		return true
	})
	return list
}

// Addresses returns the addresses of those nodes in a list that still exist.
func Addresses(view *cluster.State, ids []uint64) (list []string) {
	for _, id := range ids {
		if n := view.Node(id); n != nil {
			list = append(list, n.Address)
		}
	}
	return list
}

// RemovedAdvice is the next step for the owner of a removed node.
const RemovedAdvice = "to join again, run 'blixard cluster join TOKEN' with a new invitation"

// ErrRemoved returns the error of a node that was removed from its cluster.
func ErrRemoved(code logv1.ErrorCode) error {
	return apierr.Refuse(code, "", "this node was removed from the cluster", "use another node; "+RemovedAdvice)
}

// CheckAddress returns an error about a field unless its value is a HOST:PORT that other nodes can use.
func CheckAddress(field, address string) error {
	if !isHostPort(address) || len(address) > cluster.MaxAddress {
		return apierr.Invalid(field, fmt.Sprintf("%.80q is not a HOST:PORT that other nodes can use", address),
			"write it like 10.0.0.1:7946, [fd00::1]:7946 or n1.example.org:7946")
	}
	return nil
}

// isHostPort reports whether an address has one host, unlike 0.0.0.0, and a port other than 0.
func isHostPort(address string) bool {
	host, portText, err := net.SplitHostPort(address)
	if err != nil || host == "" {
		return false
	}
	if ip := net.ParseIP(host); ip.IsUnspecified() || ip.IsMulticast() {
		return false
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	return err == nil && port != 0
}
