package blockserver

import (
	"net"
	"net/netip"
	"slices"
	"sync"
)

// maxHandshakes bounds the connections that have not shown their key yet, in the daemon and in each receiver.
const maxHandshakes = 16

// handshakes is a list of unauthenticated connections, the oldest first.
type handshakes struct {
	mu    sync.Mutex
	conns []net.Conn
}

// add adds a connection. If the list is full, add closes the oldest one of the address that has the most. So a
// flood from another address does not end the handshake of a writer.
func (h *handshakes) add(c net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conns = append(h.conns, c)
	if len(h.conns) <= maxHandshakes {
		return
	}

	counts := map[netip.Addr]int{}
	for _, conn := range h.conns {
		counts[sourceOf(conn)]++
	}

	// MaxFunc returns the first of equal elements, which is the oldest.
	byCount := func(a, b net.Conn) int { return counts[sourceOf(a)] - counts[sourceOf(b)] }
	victim := slices.MaxFunc(h.conns, byCount)
	victim.Close()
	h.conns = slices.DeleteFunc(h.conns, func(other net.Conn) bool { return other == victim })
}

func (h *handshakes) remove(c net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conns = slices.DeleteFunc(h.conns, func(other net.Conn) bool { return other == c })
}

func sourceOf(c net.Conn) netip.Addr {
	a, _ := c.RemoteAddr().(*net.TCPAddr) // nil after a reset
	return a.AddrPort().Addr()
}
