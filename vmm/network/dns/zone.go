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
	// mayOrder is the decision of the orderLimit about the current request.
	mayOrder bool
}

// answer returns the reply to a request, or nil if the host's name servers must answer it.
func (z zone) answer(request *dns.Msg) *dns.Msg {
	reply := new(dns.Msg).SetReply(request)
	if request.Opcode != dns.OpcodeQuery || len(request.Question) != 1 {
		return reply.SetRcode(request, dns.RcodeNotImplemented)
	}
	question := request.Question[0]
	isZoneTransfer := question.Qtype == dns.TypeAXFR || question.Qtype == dns.TypeIXFR
	if question.Qclass != dns.ClassINET || isZoneTransfer {
		return reply.SetRcode(request, dns.RcodeRefused)
	}

	name := strings.TrimSuffix(strings.ToLower(question.Name), ".")
	records, exists := z.lookUp(question.Name, name)
	switch {
	case exists:
		isUnasked := func(r dns.RR) bool { return question.Qtype != r.Header().Rrtype && question.Qtype != dns.TypeANY }
		reply.Answer = slices.DeleteFunc(records, isUnasked)
	case z.contains(name):
		reply.Rcode = dns.RcodeNameError
	case z.hasWayOut():
		return nil
	case !strings.Contains(name, "."): // a short name gets no refusal, which resolvers take for a temporary failure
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
	if found := z.ingressRecords(owner); len(found) > 0 {
		return found, true
	}

	nic, isAddress := z.table.NICAt(parseReverseName(name))
	if isAddress && z.isOn(nic.Interface.Network) {
		fullName := dns.Fqdn(nic.VM.Name + "." + boot.SearchDomain(nic.Interface.Network))
		return []dns.RR{&dns.PTR{Hdr: recordHeader(owner, dns.TypePTR), Ptr: fullName}}, true
	}

	// The first network of the client that has the name decides.
	for _, iface := range z.client.Interfaces {
		domain := strings.ToLower(boot.SearchDomain(iface.Network))
		if name == domain || name == boot.Domain {
			exists = true
		}

		// A VM with dots in its name must not replace the full name of a VM of another network.
		label := strings.TrimSuffix(name, "."+domain)
		if strings.HasSuffix(label, "."+boot.Domain) {
			continue
		}
		nics := z.nicsNamed(iface.Network, label)
		if label == name {
			nics = slices.DeleteFunc(nics, func(m netplan.NIC) bool { return z.needsFullName(m, label) })
		}
		if found := z.addressRecords(owner, iface.Network, label, nics); len(found) > 0 {
			return found, true
		}
	}
	return nil, exists
}

// needsFullName reports whether a label is CONTAINER.POD for another pod outside of all projects. That is the only
// name with a dot that editors can form, and the container github of the pod com must not replace a host of the internet.
func (z zone) needsFullName(m netplan.NIC, label string) bool {
	isNameOfContainer := m.VM.Container != "" && strings.EqualFold(m.VM.Name, label)
	return isNameOfContainer && m.VM.Project == "" && m.VM.Uid != z.client.Uid
}

// addressRecords returns the A and AAAA records of a label in one network. As in Docker, the network must ask for the
// latter, because clients try IPv6 first, and many programs listen only at 0.0.0.0.
func (z zone) addressRecords(owner, network, label string, nics []netplan.NIC) (records []dns.RR) {
	settings, _ := z.table.Network(network)
	listed := map[[2]string]bool{} // the replicas of a service share its addresses
	for _, nic := range nics {
		addresses := nic.AddressesFor(label)
		if listed[addresses] {
			continue
		}
		listed[addresses] = true

		if ipv4, err := netip.ParseAddr(addresses[0]); err == nil {
			records = append(records, &dns.A{Hdr: recordHeader(owner, dns.TypeA), A: ipv4.AsSlice()})
		}
		if ipv6, err := netip.ParseAddr(addresses[1]); err == nil && settings.NamesHaveIPv6 {
			records = append(records, &dns.AAAA{Hdr: recordHeader(owner, dns.TypeAAAA), AAAA: ipv6.AsSlice()})
		}
	}
	return records
}

func recordHeader(owner string, kind uint16) dns.RR_Header {
	return dns.RR_Header{Name: owner, Rrtype: kind, Class: dns.ClassINET, Ttl: ttl}
}

// nicsNamed returns the NICs that a label stands for. Each preference applies unless it would leave none:
//   - An attached interface precedes a detached one.
//   - In a pod, the name of one of its containers precedes all others.
//   - The name of a VM, a container or a service precedes an alias.
//   - The client's own project precedes the others on a shared network.
//   - A running VM precedes a stopped one. Some programs fail to start without the names in their configuration.
func (z zone) nicsNamed(network, label string) []netplan.NIC {
	isLabel := func(name string) bool { return strings.EqualFold(name, label) }
	isDetached := func(m netplan.NIC) bool { return m.Interface.Detached }
	isNoSibling := func(m netplan.NIC) bool {
		return m.VM.Uid != z.client.Uid || !isLabel(m.VM.Container)
	}
	isAlias := func(m netplan.NIC) bool {
		return !slices.ContainsFunc(z.namesOf(m.VM), isLabel)
	}
	inOtherProject := func(m netplan.NIC) bool { return m.VM.Project != z.client.Project }
	isStopped := func(m netplan.NIC) bool { return m.VM.Stopped || m.VM.NodeId == 0 }

	needsProject := z.mistrusts(network, label)
	isHidden := func(m netplan.NIC) bool { return !z.finds(m, label) || (needsProject && m.VM.Project == "") }
	list := slices.DeleteFunc(slices.Clone(z.table.NICsNamed(network, label)), isHidden)
	for _, isWorse := range []func(netplan.NIC) bool{isDetached, isNoSibling, isAlias, inOtherProject, isStopped} {
		if better := slices.DeleteFunc(slices.Clone(list), isWorse); len(better) > 0 {
			list = better
		}
	}
	return list
}

// namesOf returns the names, besides aliases, under which the client finds a VM or a container. The plain name of a container
// is not unique in the cluster, so it counts only in its pod and its project.
func (z zone) namesOf(vm *logv1.Endpoint) []string {
	names := []string{vm.Name, netplan.ServiceLabel(vm)}
	inSameProject := vm.Project != "" && vm.Project == z.client.Project
	if vm.Uid == z.client.Uid || inSameProject {
		names = append(names, vm.Container)
	}
	return names
}

// mistrusts reports whether a label must not lead the client to a VM outside of all projects. Each editor can add
// such a VM to a shared network, and name it like a host of the internet, or like a service in the client's next network.
func (z zone) mistrusts(network, label string) bool {
	if n, _ := z.table.Network(network); z.client.Project == "" || n.Project != "" {
		return false
	}
	if strings.Contains(label, ".") {
		return true
	}

	isInProject := func(m netplan.NIC) bool { return m.VM.Project != "" && z.finds(m, label) }
	return slices.ContainsFunc(z.client.Interfaces, func(iface *logv1.EndpointInterface) bool {
		return slices.ContainsFunc(z.table.NICsNamed(iface.Network, label), isInProject)
	})
}

// finds reports whether a label is a name or an alias of a NIC, for the client.
func (z zone) finds(m netplan.NIC, label string) bool {
	isLabel := func(name string) bool { return strings.EqualFold(name, label) }
	return slices.ContainsFunc(z.namesOf(m.VM), isLabel) || slices.ContainsFunc(m.Interface.Aliases, isLabel)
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
	const (
		suffixLabels = 2
		ipv4Labels   = 4  // one for each byte
		ipv6Labels   = 32 // one for each hexadecimal digit
	)
	labels := strings.Split(name, ".")
	slices.Reverse(labels)

	switch {
	case len(labels) == suffixLabels+ipv4Labels && strings.HasSuffix(name, ".in-addr.arpa"):
		a, _ = netip.ParseAddr(strings.Join(labels[suffixLabels:], "."))
	case len(labels) == suffixLabels+ipv6Labels && strings.HasSuffix(name, ".ip6.arpa"):
		b, err := hex.DecodeString(strings.Join(labels[suffixLabels:], ""))
		if err == nil && len(b) == 16 {
			a = netip.AddrFrom16([16]byte(b))
		}
	}
	return a
}
