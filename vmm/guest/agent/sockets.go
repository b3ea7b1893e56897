package agent

import (
	"context"
	"io/fs"
	"slices"
	"strconv"
	"strings"
)

// Sockets describes the servers in a guest that other machines can reach.
type Sockets struct {
	// Listening has their TCP and UDP ports, sorted.
	Listening []uint16 `json:"listening,omitempty"`
	// Connections is the number of their TCP connections that may still carry a request or its answer.
	Connections int `json:"connections,omitempty"`
}

// ListSockets returns the servers in the guest.
func (c *Client) ListSockets(ctx context.Context) (Sockets, error) {
	r, err := c.call(ctx, request{Op: opSockets}, Output{})
	return r.Sockets, err
}

// The states in /proc/net/tcp. A UDP socket without a peer is closed.
const (
	stateFinWait2 = "05"
	stateTimeWait = "06"
	stateClosed   = "07"
	stateListen   = "0A"
)

const (
	maxListening = 256
	// A UDP socket with one of these ports belongs to a client.
	dhcpPort, dhcp6Port, firstEphemeralPort = 68, 546, 32768
)

// readSockets reads the tables of process 1. /proc belongs to the PID namespace of a container, in which the agent has no /proc/self.
func readSockets(root fs.FS) (s Sockets) {
	listens := map[uint16]bool{}
	connections := map[uint16]int{}
	for _, name := range []string{"tcp", "tcp6", "udp", "udp6"} {
		table, _ := fs.ReadFile(root, "proc/1/net/"+name) // a kernel may lack IPv6
		for line := range strings.Lines(string(table)) {
			switch port, state := parseSocket(line); {
			case port == 0:
			case strings.HasPrefix(name, "udp"):
				if state == stateClosed && port != dhcpPort && port != dhcp6Port && port < firstEphemeralPort {
					listens[port] = true
				}
			case state == stateListen:
				listens[port] = true
			case state != stateFinWait2 && state != stateTimeWait && state != stateClosed:
				connections[port]++
			}
		}
	}
	for port := range listens {
		s.Listening = append(s.Listening, port)
		s.Connections = s.Connections + connections[port]
	}
	slices.Sort(s.Listening)
	s.Listening = s.Listening[:min(len(s.Listening), maxListening)]
	return s
}

// parseSocket returns the local port in a line of /proc/net, or 0 for the heading and for a loopback address.
// Addresses consist of little-endian words.
func parseSocket(line string) (port uint16, state string) {
	fields := strings.Fields(line)
	if len(fields) < 4 {
		return 0, ""
	}
	address, digits, _ := strings.Cut(fields[1], ":")
	address = strings.TrimPrefix(address, "0000000000000000FFFF0000")
	if address == "00000000000000000000000001000000" || len(address) == 8 && strings.HasSuffix(address, "7F") {
		return 0, ""
	}
	n, _ := strconv.ParseUint(digits, 16, 16)
	return uint16(n), fields[3]
}
