package dns

import (
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// ttl is in seconds, and is short because aliases move between VMs. An answer without records has no SOA record, so
// resolvers don't cache it (RFC 2308, section 5). A new VM is then found at once.
const ttl = 5

// zone is the part of the table that one VM may see.
type zone struct {
	table  *netplan.Table
	client *logv1.Endpoint
}

// answer returns the reply to a request, or nil if the host's name servers must answer it.
func (z zone) answer(request *dns.Msg) *dns.Msg {
	reply := new(dns.Msg).SetReply(request)
	if request.Opcode != dns.OpcodeQuery || len(request.Question) != 1 {
		return reply.SetRcode(request, dns.RcodeNotImplemented)
	}
	q := request.Question[0]
	isZoneTransfer := q.Qtype == dns.TypeAXFR || q.Qtype == dns.TypeIXFR
	if q.Qclass != dns.ClassINET || isZoneTransfer {
		return reply.SetRcode(request, dns.RcodeRefused)
	}

	name := strings.TrimSuffix(strings.ToLower(q.Name), ".")
	records, exists := z.lookUp(q.Name, name)
	switch {
	case exists:
		reply.Answer = slices.DeleteFunc(records, func(r dns.RR) bool { return q.Qtype != r.Header().Rrtype && q.Qtype != dns.TypeANY })
	case z.contains(name):
		reply.Rcode = dns.RcodeNameError
	case z.hasWayOut():
		return nil
	case !strings.Contains(name, "."): // resolvers take a refusal for a temporary failure
		reply.Rcode = dns.RcodeNameError
	default:
		return reply.SetRcode(request, dns.RcodeRefused)
	}
	reply.Authoritative = true
	return reply
}

// lookUp returns all records of a name, with the spelling of the question as their owner. The domains above the
// names of VMs exist without records (RFC 8020).
func (z zone) lookUp(owner, name string) (records []dns.RR, exists bool) {
	header := func(kind uint16) dns.RR_Header {
		return dns.RR_Header{Name: owner, Rrtype: kind, Class: dns.ClassINET, Ttl: ttl}
	}
	if m, found := z.table.MemberAt(parseReverseName(name)); found && z.isOn(m.Interface.Network) {
		fullName := dns.Fqdn(m.VM.Name + "." + boot.SearchDomain(m.Interface.Network))
		return []dns.RR{&dns.PTR{Hdr: header(dns.TypePTR), Ptr: fullName}}, true
	}

	for _, own := range z.client.Interfaces {
		domain := strings.ToLower(boot.SearchDomain(own.Network))
		if name == domain || name == boot.Domain {
			exists = true
		}
		label := strings.TrimSuffix(name, "."+domain)
		if strings.HasSuffix(label, "."+boot.Domain) { // a name with dots must not replace the full name of a VM of another network
			continue
		}

		listed := map[[2]string]bool{}
		for _, m := range z.membersNamed(own.Network, label) {
			addresses := m.AddressesFor(label)
			if listed[addresses] {
				continue
			}
			listed[addresses] = true
			if a, err := netip.ParseAddr(addresses[0]); err == nil {
				records = append(records, &dns.A{Hdr: header(dns.TypeA), A: a.AsSlice()})
			}
			if a, err := netip.ParseAddr(addresses[1]); err == nil {
				records = append(records, &dns.AAAA{Hdr: header(dns.TypeAAAA), AAAA: a.AsSlice()})
			}
		}
		if len(records) > 0 {
			return records, true
		}
	}
	return nil, exists
}

// membersNamed returns the members that a label stands for. Each preference applies unless it would leave none:
//   - An attached interface precedes a detached one.
//   - The name of a VM or a service precedes an alias.
//   - The client's own project precedes the others on a shared network.
//   - A running VM precedes a stopped one. Some programs fail to start without the names in their configuration.
func (z zone) membersNamed(network, label string) []netplan.Member {
	projectOf := func(vm *logv1.Endpoint) string { return strings.TrimSuffix(vm.Service, netplan.ServiceLabel(vm)) }
	isDetached := func(m netplan.Member) bool { return m.Interface.Detached }
	isAlias := func(m netplan.Member) bool {
		return !strings.EqualFold(m.VM.Name, label) && !strings.EqualFold(netplan.ServiceLabel(m.VM), label)
	}
	inOtherProject := func(m netplan.Member) bool { return projectOf(m.VM) != projectOf(z.client) }
	isStopped := func(m netplan.Member) bool { return m.VM.Stopped || m.VM.NodeId == 0 }

	list := z.table.MembersNamed(network, label)
	for _, isWorse := range []func(netplan.Member) bool{isDetached, isAlias, inOtherProject, isStopped} {
		if better := slices.DeleteFunc(slices.Clone(list), isWorse); len(better) > 0 {
			list = better
		}
	}
	return list
}

// contains reports whether only the cluster can have a name.
func (z zone) contains(name string) bool {
	if a := parseReverseName(name); a.IsValid() {
		for n := range z.table.Plan.Networks.All() {
			if n.Prefix.Contains(a) || n.Prefix6.Contains(a) {
				return true
			}
		}
	}
	return strings.HasSuffix(name, "."+boot.Domain)
}

func (z zone) isOn(network string) bool {
	return slices.ContainsFunc(z.client.Interfaces, func(i *logv1.EndpointInterface) bool { return i.Network == network })
}

// hasWayOut reports whether the client is attached to a routed network that is not internal.
func (z zone) hasWayOut() bool {
	return slices.ContainsFunc(z.client.Interfaces, func(i *logv1.EndpointInterface) bool {
		n, routed := z.table.Network(i.Network)
		return routed && !n.Internal && !i.Detached
	})
}

// parseReverseName returns the address of a name in in-addr.arpa or ip6.arpa, and otherwise the zero value.
func parseReverseName(name string) (a netip.Addr) {
	labels := strings.Split(name, ".")
	slices.Reverse(labels)
	switch {
	case len(labels) == 2+4 && strings.HasSuffix(name, ".in-addr.arpa"):
		a, _ = netip.ParseAddr(strings.Join(labels[2:], "."))
	case len(labels) == 2+32 && strings.HasSuffix(name, ".ip6.arpa"):
		if b, err := hex.DecodeString(strings.Join(labels[2:], "")); err == nil && len(b) == 16 {
			a = netip.AddrFrom16([16]byte(b))
		}
	}
	return a
}
