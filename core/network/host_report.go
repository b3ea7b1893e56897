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
func CleanReport(host *logv1.Node, report *logv1.HostNetwork, view View) *logv1.HostNetwork {
	stored := host.Host.GetNetwork()
	clean := &logv1.HostNetwork{
		Mode:             report.Mode,
		Detail:           cleanText(report.Detail, maxDetail),
		Port:             report.Port & 0xffff,
		Addresses:        CleanAddresses(report.Addresses, stored.GetAddresses(), view),
		Routes:           CleanRoutes(report.Routes),
		UnreachablePeers: cleanPeers(report.UnreachablePeers, host.Id),
		Firewall:         cleanFirewall(report.Firewall),
	}
	if _, known := logv1.NetworkMode_name[int32(report.Mode)]; !known {
		clean.Mode = logv1.NetworkMode_NETWORK_MODE_NONE
	}

	if key := report.PublicKey; len(key) == keyBytes {
		isOwn := bytes.Equal(key, stored.GetPublicKey())
		if isOwn || !view.Owners.HasPublicKey(key) {
			clean.PublicKey = key
		}
	}

	for _, conflict := range head(report.PortConflicts, maxEntries) {
		clean.PortConflicts = append(clean.PortConflicts, &logv1.PortConflict{
			VmUid:    cleanText(conflict.GetVmUid(), maxShortText),
			Port:     conflict.GetPort(),
			Program:  cleanText(conflict.GetProgram(), maxShortText),
			Protocol: cleanProtocol(conflict.GetProtocol()),
		})
	}
	for _, path := range head(report.NarrowPaths, maxEntries) {
		clean.NarrowPaths = append(clean.NarrowPaths, &logv1.NarrowPath{NodeId: path.GetNodeId(), Mtu: path.GetMtu() & 0xffff})
	}
	for _, floating := range head(report.Floating, maxEntries) {
		clean.Floating = append(clean.Floating, &logv1.FloatingReport{
			Uid:    cleanText(floating.GetUid(), maxShortText),
			Held:   floating.GetHeld(),
			UsedBy: cleanText(floating.GetUsedBy(), maxShortText),
		})
	}
	return clean
}

// cleanPeers returns the lowest ids of other nodes among the reported ones, sorted and distinct.
func cleanPeers(reported []uint64, self uint64) []uint64 {
	peers := slices.Sorted(slices.Values(reported))
	peers = slices.Compact(peers)
	peers = slices.DeleteFunc(peers, func(id uint64) bool { return id == 0 || id == self })
	return head(peers, MaxUnreachablePeers)
}

// cleanProtocol returns the known protocol that is nearest to a reported number.
func cleanProtocol(reported blixardv1.Protocol) blixardv1.Protocol {
	if reported >= blixardv1.Protocol_PROTOCOL_UDP {
		return blixardv1.Protocol_PROTOCOL_UDP
	}
	return blixardv1.Protocol_PROTOCOL_TCP
}

// CleanAddresses returns the reported addresses that a machine can have. All hosts treat them as those of a node, so
// the address of a VM or of a metadata service must not be among them. Those in accepted were checked before.
func CleanAddresses(reported, accepted []string, view View) []string {
	isImpossible := func(prefix string) bool {
		if slices.Contains(accepted, prefix) {
			return false
		}
		address := netip.MustParsePrefix(prefix).Addr()
		return !address.IsGlobalUnicast() || address.Is4In6() || view.IsRouted(address)
	}
	return slices.DeleteFunc(cleanPrefixes(reported, maxEntries), isImpossible)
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
	addMissing := func(from, in *logv1.HostNetwork) {
		for _, conflict := range from.GetPortConflicts() {
			isSame := func(other *logv1.PortConflict) bool { return logv1.Equal(other, conflict) }
			if !slices.ContainsFunc(in.GetPortConflicts(), isSame) {
				uids = append(uids, conflict.VmUid)
			}
		}
	}
	addMissing(a, b)
	addMissing(b, a)

	slices.Sort(uids)
	return slices.Compact(uids)
}
