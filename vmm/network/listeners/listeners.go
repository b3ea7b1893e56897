// Package listeners finds the programs that wait for connections in this network namespace.
package listeners

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// Listener is a TCP socket that listens, or a UDP socket that is bound and not connected.
type Listener struct {
	Protocol netplan.Protocol
	Address  netip.AddrPort
	Inode    uint32
}

// List returns all listeners. The time does not depend on the number of connections.
func List() (list []Listener, err error) {
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return nil, fmt.Errorf("list the sockets: %w", err)
	}
	defer conn.Close()

	// The kernel uses the states of TCP for UDP too, where a socket that is not connected counts as closed.
	waitingStates := map[netplan.Protocol]int{netplan.TCP: unix.BPF_TCP_LISTEN, netplan.UDP: unix.BPF_TCP_CLOSE}
	addressSizes := map[byte]int{unix.AF_INET: 4, unix.AF_INET6: 16}
	for protocol, state := range waitingStates {
		for family, addressSize := range addressSizes {
			answers, err := conn.Execute(dumpRequest(family, protocol, state))
			lacksIPv6 := family == unix.AF_INET6 && errors.Is(err, unix.ENOENT)
			if err != nil && !lacksIPv6 {
				return nil, fmt.Errorf("list the sockets, which needs the kernel modules tcp_diag and udp_diag: %w", err)
			}
			for _, answer := range answers {
				list = append(list, parseListener(answer.Data, protocol, addressSize))
			}
		}
	}
	return list, nil
}

// dumpRequest returns an inet_diag_req_v2 for all sockets in a state: see sock_diag(7).
func dumpRequest(family byte, protocol netplan.Protocol, state int) netlink.Message {
	const (
		requestSize  = 56
		statesOffset = 4
	)
	request := make([]byte, requestSize)
	request[0] = family
	request[1] = byte(protocol)
	binary.NativeEndian.PutUint32(request[statesOffset:], 1<<state)

	header := netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request | netlink.Dump}
	return netlink.Message{Header: header, Data: request}
}

// parseListener reads an inet_diag_msg: see sock_diag(7).
func parseListener(message []byte, protocol netplan.Protocol, addressSize int) Listener {
	const (
		portOffset    = 4
		addressOffset = 8
		inodeOffset   = 68
	)
	address, _ := netip.AddrFromSlice(message[addressOffset : addressOffset+addressSize])
	port := binary.BigEndian.Uint16(message[portOffset:])
	return Listener{
		Protocol: protocol,
		Address:  netip.AddrPortFrom(address.Unmap(), port),
		Inode:    binary.NativeEndian.Uint32(message[inodeOffset:]),
	}
}

// Overlaps reports whether the listener would get packets that are sent to its port at an address. The
// unspecified address of either family stands for all addresses.
func (l Listener) Overlaps(address netip.Addr) bool {
	return address.IsUnspecified() || l.Address.Addr().IsUnspecified() || l.Address.Addr() == address
}

// Unknown is the owner of a socket that no visible process has.
const Unknown = "another program"

// Owner describes the process that has a socket, as "nginx (pid 812)". Owner reads the open files of all processes.
func Owner(inode uint32) string {
	procs, _ := procfs.AllProcs()
	slices.SortFunc(procs, func(a, b procfs.Proc) int { return a.PID - b.PID }) // a parent before its workers

	socket := fmt.Sprintf("socket:[%d]", inode)
	for _, proc := range procs {
		files, err := proc.FileDescriptorTargets()
		if err != nil || !slices.Contains(files, socket) {
			continue
		}
		if name, err := proc.Comm(); err == nil {
			return fmt.Sprintf("%s (pid %d)", name, proc.PID)
		}
	}
	return Unknown
}

// InodeAt returns the socket that keeps others from listening at an address, or 0. A socket of the other family counts
// only if there is no other, because it may be the one that the caller has just opened for the same port.
func InodeAt(protocol netplan.Protocol, at netip.AddrPort) (inode uint32) {
	list, _ := List()
	for _, l := range list {
		hasPort := l.Protocol == protocol && l.Address.Port() == at.Port()
		if !hasPort || !l.Overlaps(at.Addr()) {
			continue
		}
		if l.Address.Addr().Is4() == at.Addr().Is4() {
			return l.Inode
		}
		inode = l.Inode
	}
	return inode
}
