package deploy

import (
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// readHosts evaluates the NixOS hosts of those services whose plan needs them. existing has a VM of each deployed service.
func (d *deployment) readHosts(existing map[string]*blixardv1.VM) error {
	pending := slices.DeleteFunc(slices.Clone(d.src.project.Services), func(service *rollout.Service) bool {
		return d.src.flakes[service.Name] == nil || !service.NeedsHosts(existing[service.Name], d.options)
	})

	// Spec files may name several flakes.
	for len(pending) > 0 {
		flake := d.src.flakes[pending[0].Name]
		isOfFlake := func(service *rollout.Service) bool { return d.src.flakes[service.Name] == flake }
		services := slices.DeleteFunc(slices.Clone(pending), func(service *rollout.Service) bool { return !isOfFlake(service) })
		pending = slices.DeleteFunc(pending, isOfFlake)

		selection := &blixardv1.VMSelection{Host: d.flakeHost(), Deployed: map[string]string{}}
		for name, vm := range existing {
			if attribute := vm.Spec.GetFlake().GetAttribute(); attribute != "" {
				selection.Deployed[name] = attribute
			}
		}
		if err := flake.ReadHosts(d.cli, services, selection); err != nil {
			return err
		}
	}
	return nil
}
