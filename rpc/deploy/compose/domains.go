package compose

import (
	"strconv"
	"strings"

	"github.com/blixard/blixard/vmm/bootspec"
)

// convertDomains reads x-blixard.domains. A single port in expose is the default, whatever else the image exposes.
func (c converter) convertDomains() {
	c.readExtension(c.in.Extensions, c.spec, "domains")
	if len(c.in.Expose) == 0 {
		return
	}

	for i, written := range c.spec.Domains {
		domain, isValid := bootspec.ParseDomain(written)
		if !isValid || domain.Port != 0 {
			continue
		}

		port, err := strconv.ParseUint(strings.TrimSuffix(c.in.Expose[0], "/tcp"), 10, 16)
		if err != nil || len(c.in.Expose) > 1 {
			withPort := strings.TrimSuffix(domain.Address(), domain.Path) + ":PORT" + domain.Path
			c.refuse(c.at(extension, "domains", written), "the domain has no port, and the service doesn't expose exactly one TCP port", "write "+withPort)
			continue
		}
		domain.Port = uint16(port)
		c.spec.Domains[i] = domain.String()
	}
}
