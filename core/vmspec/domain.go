package vmspec

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	maxDomains = 64
	// maxDomainName leaves room for the suffix with which the ingress looks the name up.
	maxDomainName = 200
	// The ingress looks a path up as one more label of 63 characters, in which each of "/._" takes two.
	maxNameWithPath = 100
	maxDomainPath   = 60
)

// domainName matches two or more labels of RFC 1123. The last one begins with a letter, so an IP address is no match.
var domainName = regexp.MustCompile(`^(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// domainPath matches segments that are neither "." nor "..", and need no escaping in a URL.
var domainPath = regexp.MustCompile(`^(/\.?[a-z0-9_-][a-z0-9._-]*)+$`)

// DomainField returns the path of a domain in a spec.
func DomainField(index int) string { return fmt.Sprintf("spec.domains[%d]", index) }

func checkDomains(s *blixardv1.VMSpec) *logv1.Error {
	if n := len(s.Domains); n > maxDomains {
		return text.Invalid("spec.domains", text.TooMany, n, maxDomains)
	}

	seen := map[string]bool{}
	for i, written := range s.Domains {
		domain, hasValidPort := bootspec.ParseDomain(written)
		if !hasValidPort || len(domain.Name) > maxDomainName || !domainName.MatchString(domain.Name) {
			return text.Invalid(DomainField(i), text.DomainInvalid, written)
		}
		if !hasValidPath(domain) {
			return text.Invalid(DomainField(i), text.DomainPathInvalid, written)
		}

		if seen[domain.Route()] {
			return text.Invalid(DomainField(i), text.DomainRepeated, domain.Route())
		}
		seen[domain.Route()] = true
	}

	_, err := ResolveDomains(s, nil)
	return err
}

func hasValidPath(domain bootspec.Domain) bool {
	if domain.Path == "" {
		return true
	}

	length := len(domain.Path)
	for _, wide := range []string{"/", ".", "_"} {
		length += strings.Count(domain.Path, wide)
	}
	return length <= maxDomainPath && len(domain.Name) <= maxNameWithPath && domainPath.MatchString(domain.Path)
}

// ResolveDomains returns the valid domains of a spec, each with its port. exposed are the ports of its image.
// It returns an error if a domain has no port, and the VM has several.
func ResolveDomains(spec *blixardv1.VMSpec, exposed []string) (resolved []string, _ *logv1.Error) {
	for i, written := range spec.Domains {
		domain, _ := bootspec.ParseDomain(written)
		if domain.Port == 0 {
			ports := bootspec.DomainPorts(spec, exposed)
			if len(ports) > 1 {
				list := strings.ReplaceAll(strings.Trim(fmt.Sprint(ports), "[]"), " ", ", ")
				return nil, text.Invalid(DomainField(i), text.DomainNeedsPort, domain.Name, list)
			}
			domain.Port = ports[0]
		}
		resolved = append(resolved, domain.String())
	}
	return resolved, nil
}

// DomainNames returns NAME[/PATH] for each of AllDomains.
func DomainNames(spec *blixardv1.VMSpec) (names []string) {
	for _, domain := range AllDomains(spec) {
		names = append(names, domain.Route())
	}
	return names
}

// AllDomains returns the domains of a VM and of its containers, which may lack their ports. The spec may be nil.
func AllDomains(spec *blixardv1.VMSpec) (list []bootspec.Domain) {
	add := func(domains []string) {
		for _, written := range domains {
			domain, _ := bootspec.ParseDomain(written)
			list = append(list, domain)
		}
	}

	add(spec.GetDomains())
	for _, container := range bootspec.PodContainers(spec) {
		add(container.GetDomains())
	}
	return list
}
