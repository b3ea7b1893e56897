package compose

import "strings"

// convertDomains reads x-blixard.domains. A single port in expose is the default, whatever else the image exposes.
func (c converter) convertDomains() {
	c.readExtension(c.in.Extensions, c.spec, "domains")
	if len(c.in.Expose) == 0 {
		return
	}

	for i, domain := range c.spec.Domains {
		switch {
		case strings.Contains(domain, ":"):
		case len(c.in.Expose) == 1:
			c.spec.Domains[i] += ":" + strings.TrimSuffix(c.in.Expose[0], "/tcp")
		default:
			c.refuse(c.at(extension, "domains", domain), "the domain has no port, and the service exposes several", "write "+domain+":PORT")
		}
	}
}
