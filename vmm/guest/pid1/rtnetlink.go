//go:build linux && amd64

package pid1

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// The agent needs three requests of rtnetlink(7). A library for them would be in the memory of every guest.

// The flags of setLink.
const (
	linkDown = 0
	linkUp   = unix.IFF_UP
)

// setLink sets an interface up or down.
func setLink(index int, flags uint32, attributes ...[]byte) error {
	message := unix.IfInfomsg{Index: int32(index), Flags: flags, Change: unix.IFF_UP}
	return rtnetlink(unix.RTM_SETLINK, 0, message, attributes...)
}

func addAddress(index int, p netip.Prefix) error {
	message := unix.IfAddrmsg{
		Family:    familyOf(p),
		Prefixlen: uint8(p.Bits()),
		Flags:     unix.IFA_F_NODAD,
		Index:     uint32(index),
	}
	attributes := [][]byte{attribute(unix.IFA_LOCAL, p.Addr().AsSlice())}
	if p.Addr().IsLoopback() {
		message.Scope = unix.RT_SCOPE_HOST
	} else if p.Addr().Is4() {
		attributes = append(attributes, attribute(unix.IFA_BROADCAST, broadcastAddress(p)))
	}

	if err := rtnetlink(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, message, attributes...); err != nil {
		return fmt.Errorf("add the address %s: %w", p, err)
	}
	return nil
}

// broadcastAddress returns the last address of an IPv4 network.
func broadcastAddress(p netip.Prefix) []byte {
	address := binary.BigEndian.Uint32(p.Addr().AsSlice())
	mask := binary.BigEndian.Uint32(net.CIDRMask(p.Bits(), 32))
	return binary.BigEndian.AppendUint32(nil, address|^mask)
}

func addRoute(index int, to netip.Prefix, gateway netip.Addr) error {
	message := unix.RtMsg{
		Family:   familyOf(to),
		Dst_len:  uint8(to.Bits()),
		Table:    unix.RT_TABLE_MAIN,
		Protocol: unix.RTPROT_BOOT,
		Type:     unix.RTN_UNICAST,
	}
	attributes := [][]byte{
		attribute(unix.RTA_DST, to.Addr().AsSlice()),
		attribute(unix.RTA_GATEWAY, gateway.AsSlice()),
		attribute(unix.RTA_OIF, uint32(index)),
	}

	if err := rtnetlink(unix.RTM_NEWROUTE, unix.NLM_F_CREATE|unix.NLM_F_REPLACE, message, attributes...); err != nil {
		return fmt.Errorf("add a route to %s by %s: %w", to, gateway, err)
	}
	return nil
}

func familyOf(p netip.Prefix) uint8 {
	if p.Addr().Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

// rtnetlink sends one request, and returns the kernel's error.
func rtnetlink(kind, flags uint16, message any, attributes ...[]byte) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	body := append(encode(message), slices.Concat(attributes...)...)
	head := unix.NlMsghdr{
		Len:   uint32(unix.SizeofNlMsghdr + len(body)),
		Type:  kind,
		Flags: flags | unix.NLM_F_REQUEST | unix.NLM_F_ACK,
	}
	if _, err := unix.Write(fd, append(encode(head), body...)); err != nil {
		return err
	}

	// The kernel has answered during the write. The reply has a negative errno after its header, and the rest
	// repeats the request.
	reply := make([]byte, unix.SizeofNlMsghdr+unix.SizeofNlMsgerr)
	if _, err := unix.Read(fd, reply); err != nil {
		return err
	}
	code := int32(binary.NativeEndian.Uint32(reply[unix.SizeofNlMsghdr:]))
	if code != 0 {
		return syscall.Errno(-code)
	}
	return nil
}

// attribute returns a struct rtattr with its value and padding.
func attribute(kind uint16, value any) []byte {
	data := encode(value)
	head := encode(unix.RtAttr{Len: uint16(unix.SizeofRtAttr + len(data)), Type: kind})
	return padToWords(slices.Concat(head, data))
}

// padToWords appends zeros up to a multiple of 4 bytes.
func padToWords(b []byte) []byte {
	for len(b)%4 != 0 {
		b = append(b, 0)
	}
	return b
}

func encode(value any) []byte {
	b, err := binary.Append(nil, binary.NativeEndian, value)
	if err != nil {
		panic(err) // all values have a fixed size
	}
	return b
}
