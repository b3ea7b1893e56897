package network

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The limits of a report.
const (
	keyBytes     = 32
	maxEntries   = 64
	maxRoutes    = 256
	maxDetail    = 300
	maxShortText = 100
)

// CleanReport returns a copy of a host's report without the parts that are invalid or too large. Hosts are not
// trusted, and parts of a report reach all other hosts.
//
// A key that another node has already is left out, because WireGuard identifies a peer by its key.
func CleanReport(host *logv1.Node, r *logv1.HostNetwork, site Site) *logv1.HostNetwork {
	out := &logv1.HostNetwork{
		Mode: r.Mode, Detail: cleanText(r.Detail, maxDetail), Port: r.Port & 0xffff,
		Addresses: CleanAddresses(r.Addresses, host.Host.GetNetwork().GetAddresses(), site), Routes: CleanRoutes(r.Routes),
	}
	if _, known := logv1.NetworkMode_name[int32(r.Mode)]; !known {
		out.Mode = logv1.NetworkMode_NETWORK_MODE_NONE
	}
	if len(r.PublicKey) == keyBytes && (bytes.Equal(r.PublicKey, host.Host.GetNetwork().GetPublicKey()) || !site.Owners.HasPublicKey(r.PublicKey)) {
		out.PublicKey = r.PublicKey
	}
	peers := slices.Compact(slices.Sorted(slices.Values(r.UnreachablePeers)))
	out.UnreachablePeers = head(slices.DeleteFunc(peers, func(id uint64) bool { return id == 0 || id == host.Id }), MaxUnreachablePeers)
	for _, c := range head(r.PortConflicts, maxEntries) {
		out.PortConflicts = append(out.PortConflicts, &logv1.PortConflict{
			VmUid: cleanText(c.GetVmUid(), maxShortText), Port: c.GetPort(), Program: cleanText(c.GetProgram(), maxShortText),
			Protocol: min(max(c.GetProtocol(), blixardv1.Protocol_PROTOCOL_TCP), blixardv1.Protocol_PROTOCOL_UDP),
		})
	}
	for _, f := range head(r.Floating, maxEntries) {
		out.Floating = append(out.Floating, &logv1.FloatingReport{
			Uid: cleanText(f.GetUid(), maxShortText), Held: f.GetHeld(), UsedBy: cleanText(f.GetUsedBy(), maxShortText),
		})
	}
	return out
}

// CleanAddresses returns the reported addresses that a machine can have. All hosts treat them as those of a node, so
// the address of a VM or of a metadata service must not be among them. Those in accepted were checked before.
func CleanAddresses(reported, accepted []string, site Site) []string {
	return slices.DeleteFunc(cleanPrefixes(reported, maxEntries), func(text string) bool {
		p := netip.MustParsePrefix(text)
		return !slices.Contains(accepted, text) && (!p.Addr().IsGlobalUnicast() || p.Addr().Is4In6() || site.IsRouted(p.Addr()))
	})
}

// CleanRoutes returns the valid ones among the first routes of a host.
func CleanRoutes(routes []string) []string { return cleanPrefixes(routes, maxRoutes) }

func cleanPrefixes(texts []string, limit int) (list []string) {
	for _, text := range head(texts, limit) {
		if p, err := netip.ParsePrefix(text); err == nil {
			list = append(list, p.String())
		}
	}
	return list
}

// cleanText returns the printable characters of the first bytes of s. Terminals show the result.
func cleanText(s string, limit int) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) || r == unicode.ReplacementChar {
			return -1
		}
		return r
	}, s[:min(len(s), limit)])
}

func head[T any](list []T, n int) []T { return list[:min(len(list), n)] }

// ChangedConflicts returns the uids of the VMs whose port conflicts differ between two reports, sorted.
func ChangedConflicts(a, b *logv1.HostNetwork) (uids []string) {
	for _, pair := range [][2]*logv1.HostNetwork{{a, b}, {b, a}} {
		for _, c := range pair[0].GetPortConflicts() {
			if !slices.ContainsFunc(pair[1].GetPortConflicts(), func(o *logv1.PortConflict) bool { return logv1.Equal(o, c) }) {
				uids = append(uids, c.VmUid)
			}
		}
	}
	slices.Sort(uids)
	return slices.Compact(uids)
}
