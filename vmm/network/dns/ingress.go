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
	// These have SRV records for a host name: where its requests go, and where the question goes whether it may have a certificate.
	kindHTTPS = "_https"
	kindHTTP  = "_http"
	kindOrder = "_order"
	// kindFirstOrder is kindOrder for a name without a certificate, so the orderLimit applies. Its subject is CA.SETTINGS.HOST.
	kindFirstOrder = "_first"
	// These are the targets of those records. The subject of the first is an address. That of the second is a host name,
	// whose queries get no reply until a replica is ready. The resolver repeats them, and so the request waits.
	kindAddress = "_address"
	kindReady   = "_ready"
)

// If a host name has paths, its requests go to one of these ports of the ingress itself, which asks again with the subject
// PATH.HOST. So the other sites don't need one query for each URL.
var pathPorts = map[string]uint16{kindHTTPS: 9001, kindHTTP: 9002}

// pathLabel decodes PATH. It begins with a slash, which no host name does. "_x" replaces the rest of a path from the first
// character that no domain can have.
var pathLabel = strings.NewReplacer("_s", "/", "_d", ".", "_u", "_", "_x", "?")

// statusPorts plus an HTTP status is the port of its own loopback address at which the ingress answers with that status.
const statusPorts = 9000

// maxUpstreams keeps an answer within one datagram.
const maxUpstreams = 8

func statusUpstream(status uint16) []netip.AddrPort { return loopbackUpstream(statusPorts + status) }

func loopbackUpstream(port uint16) []netip.AddrPort {
	return []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port)}
}

// requestOf returns HOST or HOST/PATH for a subject.
func requestOf(subject string) string {
	label, host, _ := strings.Cut(subject, ".")
	if !strings.HasPrefix(label, "_s") {
		return subject
	}
	// A complete label ends with a slash. One that was cut must not pass for a whole segment.
	return host + pathLabel.Replace(label) + "?"
}

// splitIngressName returns the parts of a name, or two empty strings unless the client is the ingress.
func (z zone) splitIngressName(fullName string) (subject, kind string) {
	name, isInternal := strings.CutSuffix(strings.ToLower(fullName), "."+boot.Domain+".")
	subject, kind, hasKind := strings.CutLast(name, ".")
	if !netplan.IsIngress(z.client) || !isInternal || !hasKind {
		return "", ""
	}
	return subject, kind
}

// mustWait reports whether a request gets no reply yet.
func (z zone) mustWait(request *dns.Msg) bool {
	return slices.ContainsFunc(request.Question, func(question dns.Question) bool {
		subject, kind := z.splitIngressName(question.Name)
		return kind == kindReady && z.table.SiteOf(requestOf(subject)).Waits
	})
}

// ingressRecords returns the records of a name of the ingress, and none for any other name.
func (z zone) ingressRecords(owner string) (records []dns.RR) {
	subject, kind := z.splitIngressName(owner)
	site := z.table.SiteOf(requestOf(subject))
	addA := func(address netip.Addr) {
		records = append(records, &dns.A{Hdr: recordHeader(owner, dns.TypeA), A: address.AsSlice()})
	}

	var upstreams []netip.AddrPort
	switch kind {
	case kindAddress:
		if address, _ := netip.ParseAddr(subject); address.Is4() {
			addA(address)
		}
	case kindReady:
		for _, upstream := range sample(site.Upstreams) {
			addA(upstream.Addr())
		}
	case kindOrder:
		upstreams = permission(z.mayHaveCertificate(subject))
	case kindFirstOrder:
		upstreams = permission(z.mayOrder)
	case kindHTTPS, kindHTTP:
		needsPath := requestOf(subject) == subject && z.table.HostNameOf(subject).HasPaths
		switch {
		case needsPath:
			upstreams = loopbackUpstream(pathPorts[kind])
		case site.Domain == "":
			upstreams = statusUpstream(http.StatusNotFound)
		case kind == kindHTTP && !site.Plain:
			upstreams = statusUpstream(http.StatusPermanentRedirect)
		case site.Waits:
			return []dns.RR{serviceRecord(owner, subject, kindReady, site.Upstreams[0].Port())}
		case len(site.Upstreams) == 0:
			upstreams = statusUpstream(http.StatusServiceUnavailable)
		default:
			upstreams = sample(site.Upstreams)
		}
	}

	for _, upstream := range upstreams {
		records = append(records, serviceRecord(owner, upstream.Addr().String(), kindAddress, upstream.Port()))
	}
	return records
}

// mayHaveCertificate is false below a wildcard, because any visitor could use up the limits of the CA.
func (z zone) mayHaveCertificate(host string) bool {
	name := z.table.HostNameOf(host)
	return name.NeedsCertificate && !bootspec.IsWildcard(name.Domain)
}

// firstOrderIn returns the order that a request asks for, and reports whether there is one for a name that may have a certificate.
func (z zone) firstOrderIn(request *dns.Msg) (order, bool) {
	if len(request.Question) != 1 {
		return order{}, false
	}

	subject, kind := z.splitIngressName(request.Question[0].Name)
	parts := strings.SplitN(subject, ".", 3)
	if kind != kindFirstOrder || len(parts) < 3 {
		return order{}, false
	}
	return order{ca: parts[0], settings: parts[1], host: parts[2]}, z.mayHaveCertificate(parts[2])
}

func permission(isGiven bool) []netip.AddrPort {
	if isGiven {
		return statusUpstream(http.StatusOK)
	}
	return statusUpstream(http.StatusNotFound)
}

// sample shuffles a list, and returns its beginning.
func sample(upstreams []netip.AddrPort) []netip.AddrPort {
	rand.Shuffle(len(upstreams), func(i, j int) { upstreams[i], upstreams[j] = upstreams[j], upstreams[i] })
	return upstreams[:min(len(upstreams), maxUpstreams)]
}

func serviceRecord(owner, subject, kind string, port uint16) dns.RR {
	return &dns.SRV{Hdr: recordHeader(owner, dns.TypeSRV), Target: subject + "." + kind + "." + boot.Domain + ".", Port: port}
}
