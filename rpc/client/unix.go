package client

import (
	"context"
	"encoding/hex"
	"net"
	"net/url"
	"strings"
)

// UnixScheme begins the address of a node's Unix socket: unix:///run/blixard/blixard.sock.
const UnixScheme = "unix://"

// unixSuffix ends the host in URLs for Unix sockets. Before it is the path, in hexadecimal: net/http
// keeps connections by host, and a host has no slashes.
const unixSuffix = ".unix"

// urlAt returns the URL of a request to a server.
func urlAt(server string, u *url.URL) *url.URL {
	out := &url.URL{Scheme: u.Scheme, Host: server, Path: u.Path, RawQuery: u.RawQuery}
	if path, ok := strings.CutPrefix(server, UnixScheme); ok {
		out.Host = hex.EncodeToString([]byte(path)) + unixSuffix
		out.Scheme = "http" // the kernel identifies both ends, so TLS is not needed
	}
	return out
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// dialUnix extends dial with Unix sockets. Only clients use it, because nodes dial addresses that
// come from the network.
func dialUnix(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		if path, ok := socketPath(address); ok {
			return new(net.Dialer).DialContext(ctx, "unix", path)
		}
		return dial(ctx, network, address)
	}
}

// socketPath returns the path that urlAt has encoded in an address, and reports whether there is one.
func socketPath(address string) (string, bool) {
	host, _, _ := net.SplitHostPort(address) // empty for an invalid address
	encoded, ok := strings.CutSuffix(host, unixSuffix)
	if !ok {
		return "", false
	}
	path, err := hex.DecodeString(encoded)
	return string(path), err == nil
}
