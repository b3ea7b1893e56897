// Package egress keeps downloads whose addresses users choose away from the internal services of a host.
//
// A connection may go to a public address ([IsPublic]), or to a server on the [Allowed] list. This process connects
// with [Allowed.Dial] or [Allowed.Transport], and other programs connect through a [Proxy].
package egress

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"regexp"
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

// Dial connects to a public or allowed address. The error for any other address wraps [ErrAddress].
func (a Allowed) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	d := net.Dialer{Timeout: 15 * time.Second}
	if !a.Contains(address) {
		// Control gets the address that is dialed, so a name can't resolve to another one after the check.
		d.Control = func(_, resolved string, _ syscall.RawConn) error {
			if to, err := netip.ParseAddrPort(resolved); err != nil || !IsPublic(to.Addr()) {
				return ErrAddress
			}
			return nil
		}
	}
	return d.DialContext(ctx, network, address)
}

// CheckName returns ErrAddress if a proxy would connect to an address that is neither public nor allowed.
// The proxy decides about names that this host can't resolve.
func (a Allowed) CheckName(ctx context.Context, address string) error {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return err
	}
	if a.Contains(address) {
		return nil
	}

	_, err = netip.ParseAddr(host)
	isName := err != nil
	if isName && localName.MatchString(host) {
		return ErrAddress
	}

	resolved, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for _, ip := range resolved {
		if !IsPublic(ip) {
			return ErrAddress
		}
	}
	return nil
}

// localName matches the names of the loopback, and the forms of an IPv4 address that only the C library reads, such as 127.1.
var localName = regexp.MustCompile(`(?i)(^|\.)(localhost|[0-9]+|0x[0-9a-f]*)\.?$`)

var (
	internalRanges = prefixes(
		"0.0.0.0/8", "192.0.0.0/24", "198.18.0.0/15", "240.0.0.0/4", "::/96", "64:ff9b:1::/48", "2001::/32", "2002::/16", "fec0::/10",
		"100.64.0.0/10",    // carrier-grade NAT, and overlay networks
		"168.63.129.16/32", // the services of Azure's hosts
	)
	nat64 = netip.MustParsePrefix("64:ff9b::/96")
	// ownAddresses is a variable for tests.
	ownAddresses = net.InterfaceAddrs
)

func prefixes(texts ...string) (list []netip.Prefix) {
	for _, text := range texts {
		list = append(list, netip.MustParsePrefix(text))
	}
	return list
}

// IsPublic reports whether an address belongs to another machine of the internet. This machine's own addresses
// lead to its services, past any firewall in front of it.
func IsPublic(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	if nat64.Contains(a) { // leads to the IPv4 address in its last four bytes
		a, _ = netip.AddrFromSlice(a.AsSlice()[12:])
	}

	if !a.IsGlobalUnicast() || a.IsPrivate() {
		return false
	}
	if slices.ContainsFunc(internalRanges, func(p netip.Prefix) bool { return p.Contains(a) }) {
		return false
	}

	own, err := ownAddresses()
	if err != nil {
		return false
	}
	return !slices.ContainsFunc(own, func(o net.Addr) bool {
		n, ok := o.(*net.IPNet)
		return ok && n.IP.Equal(a.AsSlice())
	})
}
