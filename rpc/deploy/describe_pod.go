package deploy

import (
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/bootspec"
)

// describedGroups returns the groups that have a line in a plan: each pod, followed by its services, and the other
// services. A service that moves has only the line of its new place.
func describedGroups(p *rollout.Plan) (list []*rollout.Group) {
	for _, unit := range p.Groups {
		isEmptyPod := unit.IsPod() && len(unit.VMs) == 0
		if !unit.Superseded && !isEmptyPod {
			list = append(list, unit)
		}
		for _, service := range unit.PodServices {
			if !unit.Superseded || service.Removed {
				list = append(list, service)
			}
		}
	}
	return list
}

// findMoved returns a replica of a service that enters or leaves a pod, or nil.
func findMoved(g *rollout.Group) *rollout.Change {
	for _, c := range g.VMs {
		if c.Former != nil {
			return c
		}
	}
	return nil
}

// describeMoved returns the differences of a replica that enters or leaves a pod.
func describeMoved(c *rollout.Change) []string {
	former, _ := bootspec.SplitName(c.Former.Name)
	differences := []string{"the VM " + former + " is deleted"}

	oldImage := c.Former.Spec.GetImage().GetReference()
	if newImage := c.Spec.GetImage().GetReference(); oldImage != newImage {
		differences = append(differences, arrow(oldImage, newImage))
	}
	return append(differences, diffFields(rollout.WithSettings(c.Former.Spec, c.Spec), c.Spec)...)
}

// diffPod returns the settings in which two specs of a pod differ. Its services have their own lines.
func diffPod(old, next *blixardv1.VMSpec) []string {
	list := diffFields(bootspec.SpecOf(old, nil), bootspec.SpecOf(next, nil))
	if !proto.Equal(old.GetPod(), next.GetPod()) {
		list = append(list, "containers")
	}
	return list
}
