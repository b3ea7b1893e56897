package fit

import (
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// BlocksDomain reports whether a VM or a container keeps another one with a spec from having a domain (docs/spec/ingress.md).
func BlocksDomain(container *logv1.VM, spec *blixardv1.VMSpec, name string) bool {
	sameService := spec.Service != "" && spec.Service == container.Spec.Service
	hasName := func(domain string) bool { return strings.HasPrefix(domain+":", name+":") }
	return !sameService && !container.Deleting && slices.ContainsFunc(container.Spec.Domains, hasName)
}
