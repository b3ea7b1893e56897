package rollout

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Invariant: the plan for a one-off command changes nothing that is deployed. It creates the dependencies that have no VM,
// with the resources that they and the command lack, and names the deployed ones that must start.
//
// Suppose that cron runs job from a checkout of last month, in which db has another image, a smaller volume and an old
// password. The plan leaves db out, as with --skip, so none of that is compared. If job needs a volume of db's pod, it runs
// in that pod as it is (oneoff_place.go), because another container would restart the pod.

// flagsForVM are the causes of Project.OneOffNeedsVM.
const flagsForVM = "--volume, --publish, --service-ports and --name"

// oneOffSteps returns the steps of a plan with Project.OneOff.
func (p *Plan) oneOffSteps() []func() error {
	return []func() error{
		p.skipOrphans, p.listStarts, p.regroup, p.chooseDeployedPlace, p.planNeededResources, p.namePods,
		p.planServices, p.planOneOff, p.planPods, p.checkWriters, p.planDependencies, p.planRemovals,
	}
}

// skipOrphans keeps the services that the source lacks, even with Options.Prune. A newer source may have added them.
func (p *Plan) skipOrphans() error {
	for _, g := range p.Services() {
		if !g.Removed || g.IsOneOff() {
			continue
		}
		g.Removed = false
		g.Skipped = true
		g.unit().Removed = false
		if p.Options.Prune {
			addOnce(&p.OneOffNotes, "%s is not in your files, and is kept, because only a deploy deletes a service.", g.Name)
		}
	}
	return nil
}

// oneOffDependents returns the one-off service and all that it depends on, each after its dependencies.
func (p *Plan) oneOffDependents() (ordered []*Service) {
	if p.Project.OneOff == nil || p.Options.NoDependencies {
		return nil
	}

	seen := map[*Service]bool{}
	var visit func(*Service)
	visit = func(service *Service) {
		if service == nil || seen[service] {
			return
		}
		seen[service] = true
		for _, dependency := range service.DependsOn {
			if g := p.group(dependency.Service); g != nil {
				visit(p.sourceOf(g))
			}
		}
		ordered = append(ordered, service)
	}
	visit(p.Project.OneOff)
	return ordered
}

// listStarts sets Plan.OneOffStarts, and marks the jobs among the dependencies. A job that has succeeded is not repeated.
func (p *Plan) listStarts() error {
	for _, service := range p.oneOffDependents() {
		for _, dependency := range service.DependsOn {
			g := p.group(dependency.Service)
			if g == nil {
				continue
			}
			g.Job = g.Job || dependency.Condition == Completed

			for _, c := range g.VMs {
				hasSucceeded := g.Job && c.Before.GetStatus().GetFinished() && !hasFailed(c.Before)
				if c.HasEnded() && !hasSucceeded && !p.startsForOneOff(c) {
					p.OneOffStarts = append(p.OneOffStarts, c)
				}
			}
		}
	}
	return nil
}

func (p *Plan) startsForOneOff(c *Change) bool { return slices.Contains(p.OneOffStarts, c) }

// checkFormsNewPod refuses a missing dependency that would share a pod with a deployed service.
func (p *Plan) checkFormsNewPod(set *serviceSet) error {
	if p.Project.OneOff == nil || len(set.reasons) == 0 {
		return nil
	}

	stays := func(c *Change) bool { return !isDeleted(c.Before) }
	deployed := find(p.Services(), func(g *Group) bool { return set.has(p.sourceName(g)) && g.has(stays) })
	if deployed == nil {
		return nil
	}
	missing := find(p.Project.Services, func(s *Service) bool { return set.has(s.Name) })
	return refuse("deploy it with "+advice.Blixard("compose", "up", "-d", missing.Name).Quoted()+", or add --no-deps",
		"%s is not deployed, and its start would restart %s, because %s", missing.title(), p.sourceName(deployed), strings.Join(set.reasons, ", and "))
}

// planNeededResources is planResources for the VMs that the plan and the command create.
func (p *Plan) planNeededResources() error {
	services := slices.Clone(p.Project.Services)
	if p.oneOffPlace == nil {
		services = append(services, p.Project.OneOff)
	}

	var volumes, networks, secrets []string
	for _, service := range services {
		networks = append(networks, networksOf(service.Spec)...)
		for _, mount := range service.Spec.Volumes {
			volumes = append(volumes, mount.Volume)
		}
		for _, mount := range service.Spec.Secrets {
			secrets = append(secrets, mount.Secret)
		}
	}

	needed := *p.Project
	needed.Volumes = withNames(needed.Volumes, volumes)
	needed.Networks = withNames(needed.Networks, networks)
	needed.Secrets = withNames(needed.Secrets, secrets)
	p.Project = &needed

	// The new VMs and resources join the last deploy. Otherwise the next one would find another owner, and a rollback
	// would undo only this command.
	if p.joinsLastRelease() {
		p.Options.Owner = p.last.Owner
	}
	return p.planResources()
}

func withNames[T interface{ GetName() string }](list []Resource[T], names []string) []Resource[T] {
	return filter(list, func(r Resource[T]) bool { return slices.Contains(names, r.Create.GetName()) })
}

func (p *Plan) joinsLastRelease() bool { return p.Project.OneOff != nil && p.last.Number > 0 }

// leavesAsItIs reports whether the plan neither compares nor changes an existing resource.
func (p *Plan) leavesAsItIs(resource projectResource) bool {
	return p.Project.OneOff != nil && p.owns(resource)
}

// planOneOff sets Plan.OneOff for a command that runs in a new VM or in a new pod.
func (p *Plan) planOneOff() error {
	if p.oneOffPlace != nil {
		return nil
	}

	service := p.Project.OneOff
	if pod := p.runningPodOf(service); pod != nil {
		if pod.Creates() && !p.Project.OneOffNeedsVM {
			return p.addOneOffContainer(service, pod.group)
		}
		if p.Project.OneOffNeedsVM && len(p.storageOf(service.Spec)) > 0 {
			return refuse("leave out "+flagsForVM+"; or stop the pod, and add --no-deps",
				"the command needs a VM of its own, but the pod %s has the data of %s", pod.Name, service.Name)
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
	}
	return c
}

// runningPodOf returns the pod to which a skipped service belongs, if it runs after the rollout and Plan.OneOffStarts,
// and otherwise nil. A new pod counts once its services are planned.
func (p *Plan) runningPodOf(service *Service) *Change {
	set := find(p.sets, func(set *serviceSet) bool { return set.has(service.Name) })
	for _, g := range p.Services() {
		if set == nil || !set.has(p.sourceName(g)) || g.Pod == nil || len(g.VMs) == 0 {
			continue
		}
		pod := g.Pod.VMs[0]
		runs := shouldRun(pod.Before) && !pod.HasEnded()
		if runs || g.has((*Change).Starts) || g.has(p.startsForOneOff) {
			return pod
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

// addOneOffContainer gives a new pod a stopped container, from which a command gets its image, mounts and network. The
// service itself must not start before a command such as its first migration.
func (p *Plan) addOneOffContainer(service *Service, pod *Group) error {
	first := p.standIn(service)
	first.group.Pod = pod
	if err := p.planSpec(first); err != nil {
		return err
	}
	p.OneOff = first.Spec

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
	c, err := p.addReplica(g, 1)
	if err != nil {
		return err
	}
	c.Spec = g.Spec
	c.Action = CreateStopped
	c.record.OneOff = true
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
