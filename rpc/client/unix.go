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
		// no TLS: the kernel identifies both ends
		out.Host = hex.EncodeToString([]byte(path)) + unixSuffix
		out.Scheme = "http"
	}
	return out
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// dialUnix extends dial with Unix sockets. Only clients use it, because nodes dial addresses that
// come from the network.
func dialUnix(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		host, _, _ := net.SplitHostPort(address)
		if name, ok := strings.CutSuffix(host, unixSuffix); ok {
			if path, err := hex.DecodeString(name); err == nil {
				return new(net.Dialer).DialContext(ctx, "unix", string(path))
			}
		}
		return dial(ctx, network, address)
	}
}
