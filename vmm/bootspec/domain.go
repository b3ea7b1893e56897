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

// Domain is an entry of VMSpec.domains.
type Domain struct {
	// Name is in lower case, and may begin with "*.".
	Name string
	// Port is the guest's TCP port, or 0 for the default.
	Port uint16
}

// ParseDomain splits NAME[:PORT], and reports whether the port is absent or valid. The name is not checked.
func ParseDomain(text string) (_ Domain, ok bool) {
	name, digits, hasPort := strings.Cut(strings.ToLower(text), ":")
	if !hasPort {
		return Domain{Name: name}, true
	}
	port, err := strconv.ParseUint(digits, 10, 16)
	return Domain{Name: name, Port: uint16(port)}, err == nil && port != 0
}

// String returns NAME:PORT.
func (d Domain) String() string { return d.Name + ":" + strconv.Itoa(int(d.Port)) }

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
