package bootspec

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The ingress is an ordinary VM. Only its service lets it reach the ports that domains name.
const (
	IngressProject = "blixard-ingress"
	IngressName    = "ingress"
	IngressService = IngressProject + "/" + IngressName
	// IngressRepository is the name of its default image, without the tag.
	IngressRepository = "caddy"
)

// The ports that the ingress publishes.
const (
	HTTPPort  = 80
	HTTPSPort = 443
)

// plainPrefix begins a domain that is served without TLS.
const plainPrefix = "http://"

// Domain is an entry of VMSpec.domains.
type Domain struct {
	// Name is in lower case, and may begin with "*.".
	Name string
	// Port is the guest's TCP port, or 0 for the default.
	Port uint16
	// Path is empty for the whole name. Otherwise it is in lower case, and has a slash at its beginning but not at its end.
	Path string
	// Plain is set if the ingress serves the domain with HTTP, in place of a redirect and a certificate.
	Plain bool
}

// ParseDomain splits [http://]NAME[:PORT][/PATH], and reports whether the port is absent or valid. The name and the path
// are not checked.
func ParseDomain(text string) (domain Domain, ok bool) {
	text, domain.Plain = strings.CutPrefix(strings.ToLower(text), plainPrefix)
	if slash := strings.IndexByte(text, '/'); slash >= 0 {
		domain.Path = strings.TrimSuffix(text[slash:], "/")
		text = text[:slash]
	}

	name, digits, hasPort := strings.Cut(text, ":")
	domain.Name = name
	if !hasPort {
		return domain, true
	}

	port, err := strconv.ParseUint(digits, 10, 16)
	domain.Port = uint16(port)
	return domain, err == nil && port != 0
}

// String is the inverse of ParseDomain.
func (d Domain) String() string {
	text := d.Name
	if d.Plain {
		text = plainPrefix + text
	}
	if d.Port != 0 {
		text += ":" + strconv.Itoa(int(d.Port))
	}
	return text + d.Path
}

// Route returns NAME[/PATH], which has one owner.
func (d Domain) Route() string { return d.Name + d.Path }

// Address returns [http://]NAME[/PATH], which identifies a domain in the API of the ingress.
func (d Domain) Address() string {
	d.Port = 0
	return d.String()
}

// URL returns what a visitor enters.
func (d Domain) URL() string {
	if d.Plain {
		return d.Address()
	}
	return "https://" + d.Route()
}

// IsWildcard reports whether the name of a domain stands for all names with another first label.
func IsWildcard(name string) bool { return strings.HasPrefix(name, "*.") }

// Domains returns the domains of a VM or a container with an effective spec, each with its port.
func Domains(spec *blixardv1.VMSpec) (list []Domain) {
	for _, text := range spec.GetDomains() {
		domain, _ := ParseDomain(text)
		domain.Port = cmp.Or(domain.Port, DomainPorts(spec, nil)[0])
		list = append(list, domain)
	}
	return list
}

// DomainPorts returns the candidates for a domain without a port, sorted: the guest's side of the published TCP ports,
// and the exposed ones, such as 8000 or 8000/tcp. Without any, the result is 80. Of a range, only the ends are listed.
func DomainPorts(spec *blixardv1.VMSpec, exposed []string) (ports []uint16) {
	for _, iface := range spec.GetInterfaces() {
		for _, forward := range iface.GetPorts() {
			if forward.GetProtocol() != blixardv1.Protocol_PROTOCOL_UDP {
				first := forward.GetGuestPort()
				ports = append(ports, uint16(first), uint16(first+max(forward.GetCount(), 1)-1))
			}
		}
	}
	for _, text := range exposed {
		if port, err := strconv.ParseUint(strings.TrimSuffix(text, "/tcp"), 10, 16); err == nil && port != 0 {
			ports = append(ports, uint16(port))
		}
	}

	if len(ports) == 0 {
		return []uint16{HTTPPort}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}
