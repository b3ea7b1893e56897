package deploy

import (
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// readHosts evaluates the NixOS hosts of those services whose plan needs them.
func (d *deployment) readHosts() error {
	if len(d.src.flakes) == 0 {
		return nil
	}
	existing, err := flakeServices(d.cli, d.src.project.Name)
	if err != nil {
		return err
	}

	pending := slices.DeleteFunc(slices.Clone(d.src.project.Services), func(service *rollout.Service) bool {
		return d.src.flakes[service.Name] == nil || !service.NeedsHosts(existing[service.Name], d.options)
	})

	// Spec files may name several flakes.
	for len(pending) > 0 {
		flake := d.src.flakes[pending[0].Name]
		isOfFlake := func(service *rollout.Service) bool { return d.src.flakes[service.Name] == flake }
		services := slices.DeleteFunc(slices.Clone(pending), func(service *rollout.Service) bool { return !isOfFlake(service) })
		pending = slices.DeleteFunc(pending, isOfFlake)

		selection := &blixardv1.VMSelection{Only: d.Only, Host: d.flakeHost(), Deployed: map[string]string{}}
		for name, vm := range existing {
			selection.Deployed[name] = vm.Spec.GetFlake().GetAttribute()
		}
		if err := flake.ReadHosts(d.cli, services, selection); err != nil {
			return err
		}
	}
	return nil
}
