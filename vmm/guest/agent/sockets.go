package agent

import (
	"bufio"
	"context"
	"io/fs"
	"maps"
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
	// TCP and UDP have the ports at which a program listens. The value is set if it also or only listens for IPv6.
	TCP map[uint16]bool `json:"tcp,omitempty"`
	UDP map[uint16]bool `json:"udp,omitempty"`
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

// maxListening limits each list of ports in Sockets.
const maxListening = 256

// A UDP socket with one of these ports belongs to a client.
const (
	dhcpPort           = 68
	dhcp6Port          = 546
	firstEphemeralPort = 32768
)

// socket is a line of a table in /proc/net.
type socket struct {
	port   uint16 // the local one
	state  string
	isIPv6 bool
}

// readSockets returns the servers in a directory such as /proc/net.
func readSockets(root fs.FS) Sockets {
	servers := Sockets{TCP: map[uint16]bool{}, UDP: map[uint16]bool{}}
	listening := map[uint16]bool{}
	connections := map[uint16]int{}
	for _, tcp := range readTables(root, "tcp", "tcp6") {
		switch tcp.state {
		case stateListen:
			listening[tcp.port] = true
			tcp.addTo(servers.TCP)
		case stateFinWait2, stateTimeWait, stateClosed:
		// The guest has sent everything.
		default:
			connections[tcp.port]++
		}
	}

	for _, udp := range readTables(root, "udp", "udp6") {
		if udp.state != stateClosed {
			continue
		}
		udp.addTo(servers.UDP)
		if !isClientPort(udp.port) {
			listening[udp.port] = true
		}
	}

	// The connections on other ports are those that the guest has opened as a client.
	servers.Listening = slices.Sorted(maps.Keys(listening))
	for _, port := range servers.Listening {
		servers.Connections += connections[port]
	}
	if len(servers.Listening) > maxListening {
		servers.Listening = servers.Listening[:maxListening]
	}
	return servers
}

// addTo enters a listening socket into Sockets.TCP or Sockets.UDP.
func (s socket) addTo(ports map[uint16]bool) {
	hasIPv6, isListed := ports[s.port]
	if isListed || len(ports) < maxListening {
		ports[s.port] = hasIPv6 || s.isIPv6
	}
}

func isClientPort(udpPort uint16) bool {
	return udpPort == dhcpPort || udpPort == dhcp6Port || udpPort >= firstEphemeralPort
}

// readTables returns the sockets that other machines can reach.
func readTables(root fs.FS, names ...string) []socket {
	var sockets []socket
	for _, name := range names {
		file, err := root.Open(name)
		if err != nil {
			continue // a kernel may lack IPv6
		}
		defer file.Close()

		for lines := bufio.NewScanner(file); lines.Scan(); {
			if parsed, ok := parseSocket(lines.Text()); ok {
				sockets = append(sockets, parsed)
			}
		}
	}
	return sockets
}

// parseSocket parses a line such as "0: 00000000:0050 00000000:0000 0A ...". The result is false for the heading,
// and for a loopback address.
func parseSocket(line string) (socket, bool) {
	const (
		localField = 1
		stateField = 3
	)
	fields := strings.Fields(line)
	if len(fields) <= stateField {
		return socket{}, false
	}

	address, hexPort, _ := strings.Cut(fields[localField], ":")
	port, _ := strconv.ParseUint(hexPort, 16, 16) // 0 in the heading
	if port == 0 || isLoopback(address) {
		return socket{}, false
	}
	isIPv6 := len(strings.TrimPrefix(address, ipv4MappedPrefix)) > ipv4Digits
	return socket{port: uint16(port), state: strings.Clone(fields[stateField]), isIPv6: isIPv6}, true
}

// The addresses in /proc/net consist of little-endian words in hex.
const (
	ipv6Loopback     = "00000000000000000000000001000000"
	ipv4MappedPrefix = "0000000000000000FFFF0000"
	ipv4Digits       = 8
)

// isLoopback reports whether an address in /proc/net is in 127.0.0.0/8, or is ::1.
func isLoopback(address string) bool {
	if address == ipv6Loopback {
		return true
	}

	address = strings.TrimPrefix(address, ipv4MappedPrefix)
	return len(address) == ipv4Digits && strings.HasSuffix(address, "7F")
}
