package client

import "net"

// DefaultPort is the port of the API and of the channel between nodes.
const DefaultPort = "7946"

// IsLoopback reports whether only this machine reaches a HOST:PORT.
func IsLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address) // empty for an invalid address, which is not loopback
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
