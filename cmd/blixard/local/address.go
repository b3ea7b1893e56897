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
	const (
		firstPort = 10_000
		lastPort  = 19_999
		attempts  = 1000
	)

	var lastErr error
	for range attempts {
		port := firstPort + rand.IntN(lastPort-firstPort+1)
		address := fmt.Sprintf("127.0.0.1:%d", port)
		if _, taken := chosenAddresses.LoadOrStore(address, true); taken {
			continue
		}

		listener, err := net.Listen("tcp", address)
		if err != nil {
			lastErr = err
			continue
		}
		listener.Close()
		return address, nil
	}
	return "", fmt.Errorf("no free port from %d to %d on loopback: %w", firstPort, lastPort, lastErr)
}
