// Package egress keeps downloads whose addresses users choose away from the internal services of a host.
package egress

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"
)

// ErrAddress is returned for an address that is neither public nor allowed.
var ErrAddress = errors.New("the address is not public, and this host does not allow it")

// Allowed lists HOST or HOST:PORT of servers that may have any address.
type Allowed []string

// Contains reports whether the list has an address, which may lack its port.
func (a Allowed) Contains(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host = strings.Trim(address, "[]")
	}
	return slices.ContainsFunc(a, func(s string) bool {
		return strings.EqualFold(s, address) || strings.EqualFold(strings.Trim(s, "[]"), host)
	})
}

// Dial connects to a public or allowed address.
func (a Allowed) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	d := net.Dialer{Timeout: 15 * time.Second}
	if !a.Contains(address) {
		d.Control = func(_, resolved string, _ syscall.RawConn) error {
			if to, err := netip.ParseAddrPort(resolved); err != nil || !IsPublic(to.Addr()) {
				return ErrAddress
			}
			return nil
		}
	}
	return d.DialContext(ctx, network, address)
}

// carrierNAT is the shared address space of RFC 6598, which overlay networks also use.
var carrierNAT = netip.MustParsePrefix("100.64.0.0/10")

// IsPublic reports whether an address belongs to the internet.
func IsPublic(a netip.Addr) bool {
	a = a.Unmap()
	return a.IsGlobalUnicast() && !a.IsPrivate() && !carrierNAT.Contains(a)
}
