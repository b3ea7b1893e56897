// Package segment keeps the TCP connections to nodes working on a path that silently drops large packets.
//
// Linux does not probe the MTU by default, and no option of a socket turns that on. So these connections use segments that fit
// into the 1280 bytes of IPv6, which adds about 1% of headers on Ethernet. The limit of one side applies to both directions.
package segment

import (
	"net/netip"
	"syscall"
)

// maxBytes leaves room for the headers of IPv6 and TCP.
const maxBytes = 1280 - 40 - 20

// Limit is a value for net.Dialer.Control. It leaves Unix sockets and the loopback interface alone.
func Limit(_, address string, socket syscall.RawConn) error {
	if to, _ := netip.ParseAddrPort(address); !to.IsValid() || to.Addr().IsLoopback() {
		return nil
	}
	return socket.Control(func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, maxBytes) // most paths work without it
	})
}
