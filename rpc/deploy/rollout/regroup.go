package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/proto/advice"
)

// A service that enters or leaves a pod gets new containers or VMs, and its old ones are deleted just before. The names
// of all volumes follow from the source, so the new ones find them, even if a deploy is interrupted in between.

// regroup moves each service to the pod of its set, or out of its pod.
func (p *Plan) regroup() error {
	sets, err := p.partition()
	if err != nil {
		return err
	}
	p.sets = sets

	for _, set := range sets {
		isSelected := slices.ContainsFunc(p.Project.Services, func(s *Service) bool { return set.has(s.Name) })
		if !isSelected {
			continue
		}
		if err := p.checkFormsNewPod(set); err != nil {
			return err
		}
		if err := p.regroupSet(set); err != nil {
			return err
		}
	}
	return nil
}

// regroupSet gives the services of a set their common pod, or the only service its own VMs.
func (p *Plan) regroupSet(set *serviceSet) error {
	var pod *Group
	if len(set.reasons) > 0 {
		pod = p.choosePod(set)
		pod.set = set
	}

	for _, old := range p.allServices() {
		isUndeployed := old.Skipped && len(old.VMs) == 0
		if !set.has(old.Name) || old.Pod == pod || isUndeployed {
			continue
		}
		if err := checkMovable(old, set); err != nil {
			return err
		}

		next := p.ensureGroup(pod, old.Name)
		next.formers = append(next.formers, old.VMs...)
		old.unit().supersede()
		if len(old.VMs) > 0 {
			addOnce(&p.Notes, "%s enters or leaves a pod, so it is down until its new VM has started. No rollback undoes that.", old.Name)
		}
	}
	return nil
}

// choosePod returns an existing pod that no service leaves, or else a new one without a name. A pod that a service
// leaves is replaced, because it may have to release a volume before that service starts, and to start after it.
func (p *Plan) choosePod(set *serviceSet) *Group {
	candidates := filter(p.Groups, func(g *Group) bool {
		staying := reject(g.PodServices, p.drops)
		return len(staying) > 0 && !slices.ContainsFunc(staying, func(service *Group) bool { return !set.has(p.sourceName(service)) })
	})
	if len(candidates) > 0 {
		pinned := find(candidates, func(g *Group) bool { return slices.ContainsFunc(g.PodServices, p.pinsPod) })
		return cmp.Or(pinned, candidates[0])
	}

	pod := &Group{Service: &Service{}}
	p.Groups = append(p.Groups, pod)
	return pod
}

// checkMovable refuses to replace the VMs or containers of a service that must keep them.
func checkMovable(g *Group, set *serviceSet) error {
	var next string
	switch {
	case len(g.VMs) == 0:
		return nil
	case g.Removed:
		next = "add --prune, which deletes " + g.Name
	case g.Skipped:
		next = "also deploy " + g.Name + " in this command"
	case g.Recreate == RecreateNever:
		next = "leave out --no-recreate"
	case g.InheritsShare:
		// After an interruption without that VM, the next deploy would turn the share into a volume.
		next = "list its local directories in x-blixard.live, or run 'blixard vm unshare " + g.VMs[0].VM().Name + "' first"
	default:
		return nil
	}

	why := cmp.Or(strings.Join(set.reasons, ", and "), "it shares nothing with its pod")
	return refuse(next, "%s can't stay as it is, and needs another VM, because %s", g.title(), why)
}

// supersede deletes the VMs of a service or a pod, whose services continue in other groups.
func (g *Group) supersede() {
	g.Superseded = true
	g.Service = &Service{Name: g.Name}
	for _, c := range g.VMs {
		c.Action = Delete
	}
}

// drops reports whether the deploy deletes the containers of a service that the source lacks. The container for
// one-off commands is needless when its service is deployed.
func (p *Plan) drops(g *Group) bool {
	if p.Project.OneOff != nil {
		return false
	}

	isObsolete := slices.ContainsFunc(p.Project.Services, func(s *Service) bool { return s.Name == p.sourceName(g) })
	return g.Removed && (p.Options.Prune || isObsolete)
}

// formerVMs returns the VMs in which the services of a group have run so far, unless they stay there.
func (g *Group) formerVMs() (vms []*Change) {
	for _, service := range g.Services() {
		for _, former := range service.formers {
			if vm := former.VM(); !slices.Contains(vms, vm) {
				vms = append(vms, vm)
			}
		}
	}
	return vms
}

// namePod gives a new pod its name and its VM.
func (p *Plan) namePod(g *Group) error {
	// The name of a pod that this one replaces is free in time.
	others := slices.Concat(p.Groups, p.Services())
	for _, former := range g.formerVMs() {
		if former.group.IsPod() && p.taken[former.Name] != nil {
			delete(p.taken, former.Name)
			others = reject(others, func(other *Group) bool { return other == former.group })
		}
	}

	const maxStem = 40 // leaves space for the name of the project
	first := Shorten(p.namesakeOf(g.set), maxStem) + "-pod"
	name := first
	for number := 2; findGroup(others, name) != nil; number++ {
		name = fmt.Sprint(first, number)
	}
	g.Name = name

	pod, err := p.addReplica(g, 1)
	if err != nil {
		return err
	}
	pod.record.Pod = true
	return nil
}

// namesakeOf returns the first service of a set that gets a container in this deploy. A set also has the services of
// inactive profiles, whose names a user would not expect.
func (p *Plan) namesakeOf(set *serviceSet) string {
	selected := filter(set.services, func(s *sharer) bool { return slices.Contains(p.Project.Services, s.Service) })
	withContainer := find(selected, func(s *sharer) bool { return s.replicaCount() > 0 })
	return cmp.Or(withContainer, set.services[0]).Name
}

// checkOneVersion refuses to give a container a shared volume of which its replica still has its own version, from
// the time of per_replica.
func (p *Plan) checkOneVersion(c *Change, shared string) error {
	own := c.ownVolume(shared)
	if c.group.Pod == nil || mounts(c.earlier().GetSpec(), shared) || named(p.cluster.Volumes, own) == nil {
		return nil
	}

	next := fmt.Sprintf("merge the files in a new volume with 'blixard volume export' and 'blixard volume import', "+
		"and give the source its name; or choose one, as with 'name: %s'", advice.Word(own))
	return refuse(next, "%s would share the volume %s, but has its own data in %s", c.group.title(), shared, own)
}
