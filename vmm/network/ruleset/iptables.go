package ruleset

import (
	"encoding/binary"
	"math"

	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"
)

// iptables-nft writes most of its extensions as the expressions "match" and "target", which contain a C struct.

func (w *walk) target(name string) Fate {
	switch name {
	case "REJECT":
		return Dropped
	case "MARK", "CONNMARK":
		w.mayBeMarked = true
		return continues
	case "LOG", "NFLOG", "TRACE", "TCPMSS", "CHECKSUM", "CT":
		return continues
	}
	return Passes | Dropped | continues
}

func (p Packet) match(e expression) truth {
	name := e.text(unix.NFTA_MATCH_NAME)
	revision := e.number(unix.NFTA_MATCH_REV)
	data := e.bytes(unix.NFTA_MATCH_INFO)
	switch {
	case name == "rt": // the packet has no routing header
		return no
	case name == "multiport" && revision == 1:
		return p.matchPortList(data)
	case name == "recent":
		return p.matchRecent(data)
	}

	info, _ := xt.Unmarshal(name, xt.TableFamily(p.family()), revision, data) // nil after an error
	switch info := info.(type) {
	case *xt.Tcp:
		if info.Option != 0 {
			return maybe
		}
		return min(
			inPorts(p.client(2), info.SrcPorts).invertedIf(info.InvFlags&xt.TcpInvSrcPorts != 0),
			inPorts(portOf(p.To), info.DstPorts).invertedIf(info.InvFlags&xt.TcpInvDestPorts != 0),
			truthOf(flagSYN&info.FlagsMask == info.FlagsCmp).invertedIf(info.InvFlags&xt.TcpInvFlags != 0),
		)
	case *xt.Udp:
		return min(
			inPorts(p.client(2), info.SrcPorts).invertedIf(info.InvFlags&xt.UdpInvSrcPorts != 0),
			inPorts(portOf(p.To), info.DstPorts).invertedIf(info.InvFlags&xt.UdpInvDestPorts != 0),
		)
	case *xt.ConntrackMtinfo3:
		return p.matchConntrack(info)
	}
	return maybe
}

func inPorts(port value, bounds [2]uint16) truth {
	if bounds == [2]uint16{0, math.MaxUint16} {
		return yes
	}
	return port.between(portBytes(bounds[0]), portBytes(bounds[1]))
}

func (p Packet) matchConntrack(info *xt.ConntrackMtinfo3) truth {
	const stateDNAT = 1 << 7 // see xt_conntrack.h
	state := uint16(stateNew)
	if p.IsTranslated {
		state |= stateDNAT
	}

	conditions := map[xt.ConntrackFlags]truth{
		xt.ConntrackState:       truthOf(info.StateMask&state != 0),
		xt.ConntrackStateAlias:  yes,
		xt.ConntrackDirection:   yes,
		xt.ConntrackProto:       p.protocol().equals([]byte{byte(info.L4Proto)}),
		xt.ConntrackOrigDstPort: inPorts(portOf(p.Asked), [2]uint16{info.OrigDstPort, info.OrigDstPortHigh}),
	}
	result := yes
	for flag := uint16(1); flag != 0; flag <<= 1 {
		if info.MatchFlags&flag != 0 {
			condition := conditions[xt.ConntrackFlags(flag)] // maybe for all others
			result = min(result, condition.invertedIf(info.InvertFlags&flag != 0))
		}
	}
	return result
}

// matchPortList evaluates a struct xt_multiport_v1.
func (p Packet) matchPortList(data []byte) truth {
	const destinationPorts = 1
	var info struct {
		Kind, Count uint8
		Ports       [15]uint16
		BeginsRange [15]bool
		Invert      bool
	}
	if _, err := binary.Decode(data, binary.NativeEndian, &info); err != nil || info.Kind != destinationPorts {
		return maybe
	}

	found := no
	ports := info.Ports[:min(int(info.Count), len(info.Ports))]
	for i, first := range ports {
		last := first
		if info.BeginsRange[i] && i+1 < len(ports) {
			last = ports[i+1]
		}
		found = max(found, inPorts(portOf(p.To), [2]uint16{first, last}))
	}
	return found.invertedIf(info.Invert)
}

// matchRecent evaluates a struct xt_recent_mtinfo, as 'ufw limit' uses it. A stranger has not been seen recently.
func (p Packet) matchRecent(data []byte) truth {
	const addsClient = 1 << 1
	var info struct {
		Seconds, Hits uint32
		Action        uint8
		Invert        bool
	}
	if _, err := binary.Decode(data, binary.NativeEndian, &info); err != nil || !p.FromStranger {
		return maybe
	}
	return truthOf(info.Action&addsClient != 0).invertedIf(info.Invert)
}
