package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The containers of a pod are planned like the VMs of their services. The pod is then assembled from them. A rollout
// sends its changes to the pod, and waits for each container.

// IsPod reports whether the group is a pod that a deploy has formed.
func (g *Group) IsPod() bool { return len(g.PodServices) > 0 }

// unit returns the entry of Plan.Groups that has a service.
func (g *Group) unit() *Group { return cmp.Or(g.Pod, g) }

// Services returns the services of a pod, or else the group itself.
func (g *Group) Services() []*Group {
	if g.IsPod() {
		return g.PodServices
	}
	return []*Group{g}
}

// IsContainer reports whether the change is that of a container in a pod.
func (c *Change) IsContainer() bool { return c.group.Pod != nil }

// VM returns the change of a container's pod, or else c.
func (c *Change) VM() *Change {
	if c.IsContainer() {
		return c.group.Pod.VMs[0]
	}
	return c
}

// Containers returns those of a pod with the deleted ones, each after its dependencies. Any other VM has none.
func (c *Change) Containers() (list []*Change) {
	for _, service := range c.group.PodServices {
		list = append(list, service.VMs...)
	}
	return list
}

func (c *Change) containerName() string {
	_, name := bootspec.SplitName(c.Name)
	return name
}

// OriginOf returns the service from which a field of the VM's spec has come, and the field in the spec of that service.
func (c *Change) OriginOf(field string) (service, ownField string) {
	for i, container := range reject(c.Containers(), (*Change).Deletes) {
		if _, rest, ok := strings.Cut(field, fmt.Sprintf(".containers[%d].", i)); ok {
			return container.group.Name, "spec." + rest
		}
	}
	return c.group.Name, field
}

// addPod adds an existing pod with its containers.
func (p *Plan) addPod(vm *blixardv1.VM) {
	g := &Group{Service: &Service{Name: RecordOf(vm.Annotations).Service}}
	p.Groups = append(p.Groups, g)
	p.addExisting(g, vm)

	for _, view := range vm.Containers {
		service := p.ensureGroup(g, RecordOf(view.Annotations).Service)
		c := p.addExisting(service, view)
		c.container = named(bootspec.PodContainers(vm.Spec), c.containerName())

		// The service has no VMs of its own.
		p.Groups = reject(p.Groups, func(other *Group) bool { return other.Name == service.Name && len(other.VMs) == 0 })
	}
	g.Removed = !slices.ContainsFunc(g.PodServices, func(service *Group) bool { return !service.Removed })
}

func (p *Plan) namePods() error {
	for _, g := range p.Groups {
		if g.IsPod() && len(g.VMs) == 0 {
			if err := p.namePod(g); err != nil {
				return err
			}
		}
	}
	return nil
}

// planPods assembles the pods. All services must be planned.
func (p *Plan) planPods() error {
	for _, g := range filter(p.Groups, (*Group).IsPod) {
		dropped := filter(g.PodServices, p.drops)
		for _, service := range dropped {
			for _, c := range service.VMs {
				c.Action = Delete
			}
		}

		pod := g.VMs[0]
		isEmpty := len(reject(pod.Containers(), (*Change).Deletes)) == 0
		isSelected := slices.ContainsFunc(g.PodServices, func(service *Group) bool { return service.Spec != nil })
		switch {
		case g.Superseded:
		case isEmpty && pod.Creates():
			delete(p.taken, pod.Name)
			g.VMs = nil
		case isEmpty:
			g.Removed = true
			pod.Action = Delete
		case isSelected || len(dropped) > 0:
			if err := p.planPod(pod); err != nil {
				return err
			}
		default:
			g.Skipped = !g.Removed
		}
	}
	return nil
}

func (p *Plan) planPod(pod *Change) error {
	if isDeleted(pod.Before) {
		return refuseDeleted(pod)
	}

	g := pod.group
	g.Removed = false
	containers, err := p.assembleContainers(pod)
	if err != nil {
		return err
	}
	g.Spec, err = p.mergeSettings(g, containers)
	if err != nil {
		return err
	}
	g.Spec.Source = &blixardv1.VMSpec_Pod{Pod: &blixardv1.Pod{Containers: containers}}

	for _, service := range g.PodServices {
		g.DependsOn = append(g.DependsOn, g.outside(service.DependsOn)...)
	}

	pod.Spec = proto.CloneOf(g.Spec)
	p.setSurvival(pod)
	if !pod.Creates() {
		p.compare(pod)
		pod.planAdjustment()
		pod.Down = slices.ContainsFunc(pod.Containers(), func(c *Change) bool { return c.Down })
	}

	p.notePod(g)
	p.restartContainers(pod)
	return nil
}

// assembleContainers returns the containers of a pod's new spec, and sorts its services in the same way.
func (p *Plan) assembleContainers(pod *Change) (containers []*blixardv1.Container, _ error) {
	kept := reject(pod.Containers(), (*Change).Deletes)
	for _, c := range kept {
		container, err := p.containerOf(c)
		if err != nil {
			return nil, err
		}
		container.StartAfter = filter(container.StartAfter, func(d *blixardv1.Dependency) bool {
			return slices.ContainsFunc(kept, func(other *Change) bool { return other.containerName() == d.Name })
		})
		c.container = container
	}

	sortPodServices(pod.group)
	for position, c := range reject(pod.Containers(), (*Change).Deletes) {
		c.container.Annotations = c.record.annotateContainer(position, c.container.Annotations)
		containers = append(containers, c.container)
	}
	return containers, nil
}

// containerOf returns a new message with the container of a replica.
func (p *Plan) containerOf(c *Change) (*blixardv1.Container, error) {
	if c.keepsSpec() {
		return p.keepContainer(c), nil
	}

	g := c.group
	if len(g.NeedsOwnKernel) > 0 {
		return nil, refuse("remove that from the file", "%s: not supported in the pod %s", strings.Join(g.NeedsOwnKernel, ", "), g.Pod.Name)
	}
	container := bootspec.WithSpec(&blixardv1.Container{Name: c.containerName(), Labels: g.Labels, Annotations: g.Annotations}, c.Spec)
	for _, dependency := range g.DependsOn {
		for _, name := range g.Pod.containerNames(dependency.Service) {
			container.StartAfter = append(container.StartAfter, dependency.on(name))
		}
	}
	return container, linkContainer(container, g)
}

// followsTags reports whether the update of a pod looks up the images of all its containers, because one gets another.
func (c *Change) followsTags() bool {
	return slices.ContainsFunc(c.Containers(), func(container *Change) bool { return container.Diff == NewImage })
}

// keepContainer returns a copy of an existing container. If it would follow a moved tag with the others, it gets the
// digest of its present image in place of that tag.
func (p *Plan) keepContainer(c *Change) *blixardv1.Container {
	kept := proto.CloneOf(c.container)
	image := kept.GetImage()
	present := bootspec.RootOf(c.Before.EffectiveSpec.GetBoot()).GetSource().GetDigest()
	if c.VM().followsTags() && p.cluster.Images[image.Reference].GetUid() != present {
		image.Reference = "sha256:" + present
	}
	return kept
}

// linkContainer gives a container the links of its service. As in Compose, they lead to the first replica.
func linkContainer(container *blixardv1.Container, g *Group) error {
	first := map[string]string{}
	for _, service := range g.Links.required() {
		names := g.Pod.containerNames(service)
		if len(names) == 0 {
			return refuseMissingLink(g.Service, service)
		}
		first[service] = names[0]
	}

	container.NetworkOf = first[g.Links.Network]
	container.PidOf = first[g.Links.PID]
	container.IpcOf = first[g.Links.IPC]
	for _, entry := range g.Links.Volumes {
		service, _, _ := strings.Cut(entry, ":")
		container.VolumesFrom = append(container.VolumesFrom, first[service]+strings.TrimPrefix(entry, service))
	}
	return nil
}

func refuseMissingLink(s *Service, other string) error {
	return refuse("deploy and start that service, too", "%s needs a container of %s in its pod", s.title(), other)
}

// containerNames returns the containers that a service has in a pod after the deploy.
func (g *Group) containerNames(service string) (names []string) {
	if group := findGroup(g.PodServices, service); group != nil {
		for _, c := range reject(group.VMs, (*Change).Deletes) {
			names = append(names, c.containerName())
		}
	}
	return names
}

// sortPodServices puts each service of a pod after those that it waits for, and otherwise sorts by name. The order follows
// from the containers alone, so a deploy of some services gives the same spec as one of all.
func sortPodServices(pod *Group) {
	rest := slices.SortedFunc(slices.Values(pod.PodServices), func(a, b *Group) int { return cmp.Compare(a.Name, b.Name) })
	waitsForRest := func(c *Change) bool {
		isAwaited := func(other *Change) bool { return c.dependencyOn(other) != nil }
		return slices.ContainsFunc(rest, func(g *Group) bool { return g.has(isAwaited) })
	}

	pod.PodServices = nil
	for len(rest) > 0 {
		ready := find(rest, func(g *Group) bool { return !g.has(waitsForRest) })
		next := cmp.Or(ready, rest[0]) // the cluster refuses a cycle
		pod.PodServices = append(pod.PodServices, next)
		rest = reject(rest, func(g *Group) bool { return g == next })
	}
}

// dependencyOn returns how a container waits for another one of its pod, or nil.
func (c *Change) dependencyOn(other *Change) *blixardv1.Dependency {
	return named(c.container.GetStartAfter(), other.containerName())
}

// restartContainers marks the containers that restart because their pod does.
func (p *Plan) restartContainers(pod *Change) {
	if !pod.Restarts() {
		return
	}

	var ended []string
	for _, c := range reject(pod.Containers(), (*Change).Deletes) {
		if !shouldRun(c.Before) {
			continue
		}
		c.requireRestart()
		if c.HasEnded() {
			ended = append(ended, c.containerName())
		}
		if c.HasEnded() && c.group.Removed {
			addOnce(&p.Warnings, "%s is no longer in the project, and runs again with its pod. --prune deletes it instead.", c.group.Name)
		}
	}

	note := "The pod " + pod.Name + " restarts with all its containers"
	if len(ended) > 0 {
		note += ", and runs " + listNames(ended) + " again"
	}
	p.Notes = append(p.Notes, note+".")
}

// needsOwnRequest reports whether a container starts or restarts by a request of its own, and not with its pod.
func (c *Change) needsOwnRequest() bool {
	pod := c.VM()
	if c.Creates() {
		isRollback := c.target != 0
		return isStopped(pod.Before) && c.Action == Create && !isRollback
	}
	restartsWithPod := pod.Restarts() && shouldRun(c.Before)
	return c.Restarts() && !restartsWithPod
}

// stoppedContainers returns the new containers of a pod that don't start.
func (c *Change) stoppedContainers() (names []string) {
	for _, container := range c.Containers() {
		if container.Action == CreateStopped {
			names = append(names, container.containerName())
		}
	}
	return names
}

func (p *Plan) notePod(g *Group) {
	if g.set != nil {
		addOnce(&p.Notes, "The services in %s run in one VM (a pod) and restart together, because %s.", g.VMs[0].Name, strings.Join(g.set.reasons, ", and "))
	}

	var awaited []string
	for _, dependency := range g.DependsOn {
		addOnce(&awaited, "%s", dependency.Service)
	}
	if len(awaited) > 0 {
		addOnce(&p.Notes, "All services in %s start after %s, because a depends_on applies to the whole pod.", g.VMs[0].Name, listNames(awaited))
	}

	for _, service := range g.PodServices {
		if count := service.replicaCount(); count > 1 {
			addOnce(&p.Notes, "The %d replicas of %s are containers of one pod, so they fail and are updated together.", count, service.Name)
		}
	}
}
