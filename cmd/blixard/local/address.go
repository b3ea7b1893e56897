package local

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// chosenAddresses holds the results of FreeAddress, whose listeners may not have started yet.
var chosenAddresses sync.Map

// FreeAddress returns an unused loopback address, a different one on each call. The port is outside
// the ephemeral range (32768 to 60999 by default, see ip_local_port_range). The kernel could give an
// ephemeral port to another socket before the node listens, or while it restarts.
func FreeAddress() (string, error) {
	var last error
	for range 1000 {
		address := fmt.Sprintf("127.0.0.1:%d", 10_000+rand.IntN(10_000))
		if _, taken := chosenAddresses.LoadOrStore(address, true); taken {
			continue
		}
		l, err := net.Listen("tcp", address)
		if err == nil {
			l.Close()
			return address, nil
		}
		last = err
	}
	return "", fmt.Errorf("no free port from 10000 to 19999 on loopback: %w", last)
}
