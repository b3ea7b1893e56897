package rollout

import "github.com/blixard/blixard/core/vmspec"

// checkDomainMoves refuses a domain that passes between two services which both remain. The order of their updates
// would have to be another one for the deploy than for its rollback.
func (p *Plan) checkDomainMoves() error {
	owners := map[string]string{} // by domain
	for _, service := range p.Services() {
		for _, c := range service.VMs {
			for _, domain := range vmspec.DomainNames(c.Before.GetSpec()) {
				if !c.Deletes() {
					owners[domain] = service.Name
				}
			}
		}
	}

	wanted := map[string]string{} // the title of a service, by domain
	for _, service := range p.Services() {
		for _, domain := range vmspec.DomainNames(service.Spec) {
			if other := wanted[domain]; other != "" && other != service.title() {
				return refuse("give one of them a path of its own, as in shop.example.org/api", "%s and %s both have the domain %s", other, service.title(), domain)
			}
			wanted[domain] = service.title()

			if owner := owners[domain]; owner != "" && owner != service.Name {
				return refuse("deploy once without the domain, and then add it; --prune deletes a service that is no longer in the source",
					"%s can't get the domain %s while %s has it", service.title(), domain, owner)
			}
		}
	}
	return nil
}
