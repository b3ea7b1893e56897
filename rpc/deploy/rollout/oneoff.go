package rollout

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// flagsForVM are the causes of Project.OneOffNeedsVM.
const flagsForVM = "--volume, --publish, --service-ports and --name"

// planOneOff sets Plan.OneOff, and makes the rollout wait for the jobs that the service depends on.
func (p *Plan) planOneOff() error {
	service := p.Project.OneOff
	if service == nil {
		return nil
	}
	for _, dependency := range service.DependsOn {
		if other := p.group(dependency.Service); other != nil && dependency.Condition == Completed {
			other.Job = true
		}
	}

	if pod := p.runningPodOf(service); pod != nil {
		if !p.Project.OneOffNeedsVM {
			return p.planOneOffInPod(service, pod)
		}
		if len(p.storageOf(service.Spec)) > 0 {
			return refuse("leave out "+flagsForVM+"; or stop the pod, and add --no-deps",
				"the command needs a VM of its own, but the pod %s has the data of %s", pod.VMs[0].Name, service.Name)
		}
	}
	if others := service.Links.required(); len(others) > 0 {
		return refuse("leave out --no-deps, "+flagsForVM,
			"%s can run a command only in the running pod of %s", service.title(), others[0])
	}

	// The VM has the named volumes of the first replica. The cluster gives it unnamed ones of its own.
	c := p.standIn(service)
	p.setSize(c)
	p.useSecretVersions(c.Spec)
	if err := p.planNamedVolumes(c); err != nil {
		return err
	}
	p.warnOfSharing(c)
	p.OneOff = c.Spec
	return nil
}

// standIn returns a change for the first replica of a service, which is not part of the plan.
func (p *Plan) standIn(service *Service) *Change {
	c := &Change{Name: service.Name, Spec: proto.CloneOf(service.Spec), group: &Group{Service: service}, record: Record{Replica: 1}}
	if first := findReplica(p.group(service.Name).VMs, 1); first != nil {
		c.Name = first.Name
		c.Before = first.Before
		c.container = first.container
	}
	return c
}

// runningPodOf returns the pod to which a skipped service belongs, if it runs after the rollout, and otherwise nil.
func (p *Plan) runningPodOf(service *Service) *Group {
	set := find(p.sets, func(set *serviceSet) bool { return set.has(service.Name) })
	for _, g := range p.Services() {
		if set == nil || !set.has(g.Name) || g.Pod == nil {
			continue
		}
		if shouldRun(g.Pod.VMs[0].Before) || g.has((*Change).Starts) {
			return g.Pod
		}
	}
	return nil
}

func oneOffName(s *Service) string { return Shorten(s.Name+"-one-off", vmspec.MaxName) }

// IsOneOff reports whether the group is a VM or a container for single commands.
func (g *Group) IsOneOff() bool { return g.has(func(c *Change) bool { return c.record.OneOff }) }

// sourceOf returns the service of the source that describes a group or its one-off container, or nil.
func (p *Plan) sourceOf(g *Group) *Service {
	return find(slices.Concat(p.Project.Services, p.Project.Unselected), func(s *Service) bool {
		return s.Name == g.Name || (g.IsOneOff() && oneOffName(s) == g.Name)
	})
}

func (p *Plan) sourceName(g *Group) string { return cmp.Or(p.sourceOf(g), g.Service).Name }

// planOneOffInPod chooses the container from which a command gets its image, mounts and network. That is the first
// replica if it is up to date. Otherwise the pod gets a stopped container, because the service must not start with
// its new version before a command such as a migration.
func (p *Plan) planOneOffInPod(service *Service, pod *Group) error {
	first := p.standIn(service)
	first.group.Pod = pod
	if err := p.planSpec(first); err != nil {
		return err
	}
	p.OneOff = first.Spec

	if first.container != nil {
		first.planRecreation()
		if proto.Equal(first.Spec, first.Before.Spec) && !p.hasOtherImage(first.Before, first.Spec) {
			p.OneOffContainer = first.Name
			return nil
		}
	}

	spec := WithSettings(proto.CloneOf(first.Spec), service.Spec)
	MakeOneOff(spec)
	for _, nic := range spec.Interfaces {
		nic.Ports = nil
	}

	// A restart of the pod starts all its containers, and must not run the command of the service.
	spec.GetImage().Entrypoint = []string{"true"}
	spec.GetImage().Args = nil

	g := p.ensureGroup(pod, oneOffName(service))
	g.Removed = false
	g.Service = &Service{Name: g.Name, Position: service.Position, Spec: spec, Links: service.Links, NeedsOwnKernel: service.NeedsOwnKernel}
	return p.planOneOffContainer(g)
}

func (p *Plan) planOneOffContainer(g *Group) error {
	if len(g.VMs) == 0 {
		if _, err := p.addReplica(g, 1); err != nil {
			return err
		}
	}

	c := g.VMs[0]
	c.Spec = g.Spec
	c.record.OneOff = true
	if c.Creates() {
		c.Action = CreateStopped
	} else {
		c.Spec = WithSettings(c.Spec, c.Before.Spec)
		p.compare(c)
	}
	p.OneOffContainer = c.Name
	return nil
}

// MakeOneOff changes the spec of a service for a command that runs once beside it, without its names and addresses.
func MakeOneOff(spec *blixardv1.VMSpec) {
	spec.Service = ""
	spec.Domains = nil
	spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	spec.MaxRestarts = 0
	spec.Health = &blixardv1.Health{Probe: &blixardv1.Health_Process{Process: &blixardv1.ProcessProbe{}}}
	spec.GetImage().KeepInput = false
	for _, nic := range spec.Interfaces {
		nic.Aliases = nil
		nic.Address = ""
		nic.Mac = ""
	}
}

// OneOffAnnotations returns the annotations for a one-off VM with a name. As in Compose, it then counts as a service
// that the source no longer has, so --prune and the deletion of the project delete it.
func (p *Plan) OneOffAnnotations(name string) map[string]string {
	return Record{Service: name, Replica: 1, OneOff: true}.annotate(nil)
}
