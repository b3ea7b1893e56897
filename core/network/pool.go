package network

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// pool is the range of IPv4 addresses, as numbers, that a network gives out: first to last, without gateway.
type pool struct{ first, last, gateway uint32 }

// poolOf returns the pool of a valid spec that has a range.
func poolOf(spec *logv1.NetworkSpec) pool {
	prefix := netip.MustParsePrefix(spec.Cidr)
	base := numberOf(prefix.Addr().String())
	broadcast := base + 1<<(32-prefix.Bits()) - 1
	p := pool{first: base + 1, last: broadcast - 1, gateway: base + 1}
	if spec.Gateway != "" {
		p.gateway = numberOf(spec.Gateway)
	}
	return p
}

func (p pool) has(n uint32) bool { return n >= p.first && n <= p.last && n != p.gateway }

// size returns the number of addresses, without the gateway.
func (p pool) size() uint32 { return p.last - p.first }

// numberOf returns an IPv4 address as a number, or 0 for another string. The records of a backup are indexed
// before its checksum is known.
func numberOf(address string) uint32 {
	if a, _ := netip.ParseAddr(address); a.Is4() {
		return binary.BigEndian.Uint32(a.AsSlice())
	}
	return 0
}

func addressOf(n uint32) netip.Addr {
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, n)))
}

// Prefix6 returns the /48 of unique local addresses (RFC 4193) that contains all IPv6 ranges of a cluster.
func Prefix6(clusterID string) netip.Prefix {
	id := hashOf(clusterID)
	return netip.PrefixFrom(netip.AddrFrom16([16]byte{0xfd, id[0], id[1], id[2], id[3], id[4]}), 48)
}

// hostAddress6 returns the IPv6 address of the host or the service that has an IPv4 address in a network. No VM has
// it, because the addresses of VMs contain ff:fe.
func hostAddress6(network *logv1.NetworkSpec, address string) string {
	var id [8]byte
	binary.BigEndian.PutUint32(id[4:], numberOf(address))
	return inPrefix(network.Cidr6, id)
}

// guestAddress6 returns the address that a guest also derives from a router advertisement: the prefix, and
// the modified EUI-64 of its MAC address (RFC 4291, appendix A).
func guestAddress6(cidr6, mac string) string {
	m, _ := hex.DecodeString(strings.ReplaceAll(mac, ":", "")) // package vmspec has validated it
	return inPrefix(cidr6, [8]byte{m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5]})
}

// inPrefix returns the address that consists of a /64 and an interface identifier.
func inPrefix(cidr6 string, id [8]byte) string {
	a := netip.MustParsePrefix(cidr6).Addr().As16()
	copy(a[8:], id[:])
	return netip.AddrFrom16(a).String()
}

func hashOf(parts ...any) [sha256.Size]byte { return sha256.Sum256(fmt.Appendln(nil, parts...)) }
