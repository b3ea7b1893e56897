package dns

import (
	"math/rand/v2"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// The ingress asks this server what to do with each request, so that its configuration never changes: see the Caddyfile
// in package caddy. Only the ingress has these names, each with the form SUBJECT.KIND.blixard.internal.
const (
	// These have SRV records for a host name: where its requests go, and where the question goes whether to order a certificate.
	kindHTTPS = "_https"
	kindHTTP  = "_http"
	kindOrder = "_order"
	// These are the targets of those records. The subject of the first is an address. That of the second is a host name,
	// whose queries get no reply until a replica is ready. The resolver repeats them, and so the request waits.
	kindAddress = "_address"
	kindReady   = "_ready"
)

// statusPorts plus an HTTP status is the port of its own loopback address at which the ingress answers with that status.
const statusPorts = 9000

// maxUpstreams keeps an answer within one datagram.
const maxUpstreams = 8

func statusUpstream(status uint16) []netip.AddrPort {
	return []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), statusPorts+status)}
}

// splitIngressName returns the parts of a name, or two empty strings unless the client is the ingress.
func (z zone) splitIngressName(fullName string) (subject, kind string) {
	name, isInternal := strings.CutSuffix(strings.ToLower(fullName), "."+boot.Domain+".")
	dot := strings.LastIndexByte(name, '.')
	if !netplan.IsIngress(z.client) || !isInternal || dot < 0 {
		return "", ""
	}
	return name[:dot], name[dot+1:]
}

// mustWait reports whether a request gets no reply yet.
func (z zone) mustWait(request *dns.Msg) bool {
	return slices.ContainsFunc(request.Question, func(question dns.Question) bool {
		host, kind := z.splitIngressName(question.Name)
		return kind == kindReady && z.table.SiteOf(host).Waits
	})
}

// ingressRecords returns the records of a name of the ingress, and none for any other name.
func (z zone) ingressRecords(owner string) (records []dns.RR) {
	subject, kind := z.splitIngressName(owner)
	site := z.table.SiteOf(subject)
	addA := func(address netip.Addr) {
		records = append(records, &dns.A{Hdr: recordHeader(owner, dns.TypeA), A: address.AsSlice()})
	}

	switch kind {
	case kindAddress:
		if address, _ := netip.ParseAddr(subject); address.Is4() {
			addA(address)
		}
	case kindReady:
		for _, upstream := range sample(site.Upstreams) {
			addA(upstream.Addr())
		}
	case kindHTTPS, kindHTTP, kindOrder:
		if kind == kindHTTPS && site.Waits {
			return []dns.RR{serviceRecord(owner, subject, kindReady, site.Upstreams[0].Port())}
		}
		for _, upstream := range upstreamsFor(kind, site) {
			records = append(records, serviceRecord(owner, upstream.Addr().String(), kindAddress, upstream.Port()))
		}
	}
	return records
}

func upstreamsFor(kind string, site netplan.Site) []netip.AddrPort {
	switch {
	case site.Domain == "":
		return statusUpstream(http.StatusNotFound)
	case kind == kindHTTP:
		return statusUpstream(http.StatusPermanentRedirect)
	case kind == kindOrder && bootspec.IsWildcard(site.Domain): // any visitor could use up the limits of the CA
		return statusUpstream(http.StatusNotFound)
	case kind == kindOrder:
		return statusUpstream(http.StatusOK)
	case len(site.Upstreams) == 0:
		return statusUpstream(http.StatusServiceUnavailable)
	}
	return sample(site.Upstreams)
}

// sample shuffles a list, and returns its beginning.
func sample(upstreams []netip.AddrPort) []netip.AddrPort {
	rand.Shuffle(len(upstreams), func(i, j int) { upstreams[i], upstreams[j] = upstreams[j], upstreams[i] })
	return upstreams[:min(len(upstreams), maxUpstreams)]
}

func serviceRecord(owner, subject, kind string, port uint16) dns.RR {
	return &dns.SRV{Hdr: recordHeader(owner, dns.TypeSRV), Target: subject + "." + kind + "." + boot.Domain + ".", Port: port}
}
