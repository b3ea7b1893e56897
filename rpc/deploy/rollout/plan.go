package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// MaxReplicas limits the VMs of one service.
const MaxReplicas = 1000

// Plan is the difference between a project and the cluster.
type Plan struct {
	Project *Project
	Options Options
	Groups  []*Group
	// Setup has the requests for networks, volumes and secrets that precede all changes of VMs. Cleanup follows them.
	Setup, Cleanup []proto.Message
	// Notes and Warnings are as in DeployPlan.
	Notes, Warnings []string

	cluster *Cluster
	last    Release                  // of the project's newest deploy
	taken   map[string]*blixardv1.VM // by name; nil for the new VMs of this plan
	volumes []string                 // that the project declares or uses
	secrets map[string]string        // the version of each secret
}

// Group is a service with its VMs. A service that the project lacks has only a name.
type Group struct {
	*Service
	VMs              []*Change
	Skipped, Removed bool
	// Job means that another service waits for the end of this one.
	Job bool
}

// Change is what a deploy does with one VM.
type Change struct {
	Name   string
	Before *blixardv1.VM // nil for a new VM
	Spec   *blixardv1.VMSpec
	// Running is the generation of the last start, or nil.
	Running *blixardv1.VMGeneration

	// A temporary replica has both Create and Delete.
	Create, Update, Restart, Delete bool
	// Build means that a flake has another system, and NewImage that a container image is another one.
	Build, NewImage bool
	// Retag means that labels or annotations differ.
	Retag bool
	// Pending means that an earlier deploy has changed the VM, and has not accepted it.
	Pending bool
	// Down means that the VM should be up, and is not.
	Down bool
	// Replaces has the deleted VMs whose volumes or ports this one takes. The cluster can't try such a change beforehand.
	Replaces []*Change
	// Outcome is the forecast of the cluster, which the caller may set.
	Outcome *blixardv1.VMOutcome

	group  *Group
	record Record // to be stored
	target uint32 // the generation for Options.Rollback
}

// Starts reports whether the deploy starts or restarts the VM.
func (c *Change) Starts() bool { return c.Create || c.Restart }

func (c *Change) isInRelease() bool { return c.Starts() || c.Update || c.Pending }

func (c *Change) hasNewRelease() bool {
	return c.record.Number > RecordOf(c.Before.GetAnnotations()).Number
}

// NewPlan returns the plan for a project. The arguments stay unchanged. An error is an [*Error].
func NewPlan(f *Project, cluster *Cluster, o Options) (*Plan, error) {
	p := &Plan{Project: f, Options: o, cluster: cluster, taken: map[string]*blixardv1.VM{}, secrets: map[string]string{}}
	p.groupVMs()
	steps := []func() error{p.planResources, p.planServices, p.checkWriters, p.planDependencies, p.planRemovals}
	if o.Down {
		steps = []func() error{p.planRemovals}
	} else if o.Rollback {
		steps = []func() error{p.planRollback}
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return nil, err
		}
	}
	if was := p.last.Owner; p.HasChanges() && was != (Owner{}) && (was.User != o.User || o.Source != "" && was.Source != o.Source) {
		p.Warnings = append(p.Warnings, fmt.Sprintf("The project was last deployed by %s from %s.", was.User, was.Source))
	}
	return p, nil
}

// Changes returns all VMs of the plan.
func (p *Plan) Changes() (all []*Change) {
	for _, g := range p.Groups {
		all = append(all, g.VMs...)
	}
	return all
}

// HasChanges reports whether a rollout would change the cluster.
func (p *Plan) HasChanges() bool {
	return len(p.Setup)+len(p.Cleanup) > 0 || slices.ContainsFunc(p.Changes(), func(c *Change) bool { return c.isInRelease() || c.Delete || c.Retag })
}

func (p *Plan) group(name string) *Group {
	return find(p.Groups, func(g *Group) bool { return g.Name == name })
}

// groupVMs creates the groups with the existing VMs, and finds the last release.
func (p *Plan) groupVMs() {
	f := p.Project
	hasSource := !p.Options.Down && !p.Options.Rollback
	if hasSource {
		for _, s := range f.Services {
			p.Groups = append(p.Groups, &Group{Service: s})
		}
		for _, name := range f.Skipped {
			p.Groups = append(p.Groups, &Group{Service: &Service{Name: name}, Skipped: true})
		}
	}
	for _, v := range p.cluster.Volumes { // they outlive the VMs
		if p.owns(v.Annotations) {
			p.last.Owner = RecordOf(v.Annotations).Owner
		}
	}
	for _, vm := range p.cluster.VMs {
		p.taken[vm.Name] = vm
		r := RecordOf(vm.Annotations)
		isListed := slices.ContainsFunc(f.Services, func(s *Service) bool { return s.Name == r.Service && s.Spec.GetFlake() != nil })
		if !(f.Name != "" && IsMember(vm, f.Name) || isListed && IsMember(vm, "")) { // a project without a name can get one
			continue
		}
		g := p.group(r.Service)
		if g == nil {
			g = &Group{Service: &Service{Name: r.Service}, Skipped: hasSource && f.Partial, Job: r.Job}
			g.Removed = !g.Skipped && !p.Options.Rollback
			p.Groups = append(p.Groups, g)
		}
		if vm.Generation > r.Pending {
			r = r.accepted()
		}
		g.VMs = append(g.VMs, &Change{Name: vm.Name, Before: vm, Spec: vm.Spec, Running: p.generation(vm, vm.Status.GetGeneration()), group: g, record: r})
		if r.Number > p.last.Number {
			p.last = r.Release
		}
	}
}

func (p *Plan) generation(vm *blixardv1.VM, n uint32) *blixardv1.VMGeneration {
	return find(p.cluster.Generations[vm.GetName()], func(g *blixardv1.VMGeneration) bool { return g.Generation == n })
}

func (p *Plan) planServices() error {
	for _, g := range p.Groups[:len(p.Project.Services)] {
		count := int(*cmp.Or(g.Replicas, new(uint32(1))))
		if count > MaxReplicas {
			return refuse(fmt.Sprint("use at most ", MaxReplicas), "%s has %d replicas", g.title(), count)
		}
		for _, c := range g.VMs {
			c.Delete = c.record.Replica > count
		}
		for i := range count {
			if _, err := p.planReplica(g, i+1); err != nil {
				return err
			}
		}
		if c := find(g.VMs, func(c *Change) bool { return c.Restart }); c != nil && g.Update.StartFirst {
			if writesData(c.Spec) {
				p.Notes = append(p.Notes, g.Name+" stops first in spite of start-first, because a second VM would lack its data.")
			} else if extra, err := p.planReplica(g, count+1); err != nil {
				return err
			} else {
				extra.Delete = true
			}
		}
		slices.SortStableFunc(g.VMs, func(a, b *Change) int { return a.record.Replica - b.record.Replica })
	}
	p.noteSurvival()
	return nil
}

// title returns the subject of an error about a service.
func (g *Group) title() string {
	if g.Position == "" {
		return "the service " + g.Name
	}
	return g.Position + ": the service " + g.Name
}

func (p *Plan) planReplica(g *Group, replica int) (*Change, error) {
	c := find(g.VMs, func(c *Change) bool { return c.record.Replica == replica })
	if c == nil {
		name, err := p.chooseName(g, replica)
		if err != nil {
			return nil, err
		}
		c = &Change{Name: name, Create: true, Build: g.Spec.GetFlake() != nil, group: g, record: Record{Service: g.Name, Replica: replica}}
		g.VMs = append(g.VMs, c)
		p.taken[name] = nil
	} else if isDeleted(c.Before) {
		return nil, refuseFor(VMIsDeleting, "deploy again when it is gone", "the VM %s is being deleted", c.Name)
	}
	c.Spec = proto.CloneOf(g.Spec)
	c.Spec.OnUpdate = 0 // the rollout orders each restart
	if c.Spec.Service == "" && (c.Name != g.Name || g.Replicas != nil || c.Spec.GetImage() != nil) {
		c.Spec.Service = g.Name
		if p.Project.Name != "" {
			c.Spec.Service = p.Project.Name + "/" + g.Name
		}
	}
	for _, m := range c.Spec.Secrets {
		if version := p.secrets[m.Secret]; version != "" {
			if m.Variable == "" {
				m.Path = cmp.Or(m.Path, m.Secret)
			}
			m.Secret = version
		}
	}
	if err := p.planMounts(c); err != nil {
		return nil, err
	}
	p.warnOfSharing(c)
	p.setSurvival(c)
	if !c.Create {
		p.compare(c)
	}
	return c, nil
}

// chooseName returns the name of a new VM. If the short name is taken, the name begins with that of the project.
func (p *Plan) chooseName(g *Group, replica int) (string, error) {
	name := g.Name
	if g.Replicas != nil || replica > 1 {
		name = fmt.Sprint(name, "-", replica)
	}
	_, isTaken := p.taken[name]
	hasPrefix := slices.ContainsFunc(g.VMs, func(c *Change) bool {
		return c.Name != g.Name && c.Name != fmt.Sprint(g.Name, "-", c.record.Replica)
	})
	if (isTaken || hasPrefix) && g.Spec.GetFlake() == nil { // a flake's secrets are encrypted for the host key of the name
		name = p.Project.Name + "-" + name
	}
	other, isTaken := p.taken[name]
	switch project := other.GetAnnotations()[vmspec.ProjectAnnotation]; {
	case !isTaken:
		return name, nil
	case other == nil || IsMember(other, p.Project.Name):
		return "", refuse("rename one of them", "%s and another one both have a VM named %s", g.title(), name)
	case project != "":
		return "", refuse("use --project "+project+", or rename "+g.Name, "the VM %s belongs to the project %s", name, project)
	}
	return "", refuse("rename "+g.Name, "the VM %s exists, and no deploy has created it", name)
}

// compare decides what an existing VM needs. The running generation counts, so that a deploy completes an interrupted one.
func (p *Plan) compare(c *Change) {
	vm := c.Before
	running := c.Running.GetSpec()
	f := c.Spec.GetFlake()
	old := vm.Spec.GetFlake()
	if f != nil && f.StorePath != "" {
		c.Build = old.GetStorePath() != f.StorePath || !proto.Equal(old.GetConfig(), f.Config) ||
			p.Options.BuildHere && old.GetClosure() == nil && vm.Status.GetBuild().GetPath() == ""
		if !c.Build { // other parts of the flake may have changed
			c.Spec.Source = vm.Spec.Source
		}
	}
	if reference := c.Spec.GetImage().GetReference(); reference != "" {
		c.NewImage = reference != vm.Spec.GetImage().GetReference()
		if p.cluster.Images[reference] != nil {
			c.NewImage = p.cluster.Images[reference].Uid != named(vm.EffectiveSpec.GetBoot().GetDisks(), bootspec.RootDisk).GetSource().GetDigest()
		}
	}
	c.Update = c.Build || c.NewImage || !proto.Equal(vm.Spec, c.Spec)
	c.Pending = c.record.Pending != 0
	c.Down = isDown(vm) && !p.Options.NoBootCheck
	c.Retag = len(c.tagMask()) > 0 || vm.Annotations[vmspec.ProjectAnnotation] != p.Project.Name

	hasStarted := vm.Status.GetGeneration() != 0
	switch {
	case !shouldRun(vm):
	case !hasStarted: // the VM starts with its newest spec
		c.Restart = hasFailed(vm) && (!c.Update || vm.Status.Finished)
	case isNix(c.Spec) && c.Spec.Health == nil:
		beginsCopies := c.Spec.Copies > 1 && running.GetCopies() <= 1 && hasOwnData(c.Spec)
		c.Restart = running == nil || beginsCopies || !proto.Equal(bootedPart(running), bootedPart(c.Spec))
	default: // a host neither checks nor moves a VM that runs an earlier generation
		c.Restart = c.Update || vm.Status.Generation != vm.Generation
		if c.Pending && (hasFailed(vm) || vm.Status.Health == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY) {
			c.Restart = true // the cause may be another service, which this deploy corrects
		}
	}
	c.Restart = c.Restart || shouldRun(vm) && hasFailed(vm) && vm.Status.Finished
}

// bootedPart returns the fields of a NixOS VM whose change needs a restart.
func bootedPart(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	part := &blixardv1.VMSpec{Source: spec.Source, Secrets: spec.Secrets, Interfaces: spec.Interfaces, Shares: spec.Shares, Health: spec.Health,
		Service: spec.Service, Hypervisor: spec.Hypervisor, Vcpus: spec.Vcpus, MemoryBytes: spec.MemoryBytes}
	if path := spec.GetFlake().GetStorePath(); path != "" {
		part.Source = &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{StorePath: path}}
	}
	return part
}

// tagMask returns the update mask for the labels and annotations that differ. A flake has none, so its VMs keep theirs.
func (c *Change) tagMask() (mask []string) {
	if c.Create || c.group.Spec == nil || c.group.Spec.GetFlake() != nil {
		return nil
	}
	for _, key := range slices.Sorted(maps.Keys(c.Before.Labels)) {
		if _, ok := c.group.Labels[key]; !ok {
			mask = append(mask, "labels."+key)
		}
	}
	return slices.Concat(mask, differing("labels.", c.Before.Labels, c.group.Labels), differing("annotations.", c.Before.Annotations, c.group.Annotations))
}

func differing(prefix string, old, wanted map[string]string) (mask []string) {
	for _, key := range slices.Sorted(maps.Keys(wanted)) {
		if value, ok := old[key]; (!ok || value != wanted[key]) && key != vmspec.ProjectAnnotation && key != vmspec.RecordAnnotation {
			mask = append(mask, prefix+key)
		}
	}
	return mask
}

// planDependencies checks depends_on, and numbers the services so that each follows its dependencies. Otherwise a
// version proves itself where a failure costs least: VMs of an earlier deploy, then new VMs, then restarts.
func (p *Plan) planDependencies() error {
	rank := func(g *Group) int {
		isBroken := g.has(func(c *Change) bool { return c.Pending && c.Down })
		isUpdated := g.has(func(c *Change) bool { return c.Update })
		return slices.Index([]bool{isBroken && isUpdated, isBroken, !g.has(func(c *Change) bool { return c.Restart }), true}, true)
	}
	rest := slices.SortedStableFunc(slices.Values(p.Groups), func(a, b *Group) int { return rank(a) - rank(b) })
	for order := 1; len(rest) > 0; order++ {
		g := find(rest, func(g *Group) bool {
			return !slices.ContainsFunc(g.DependsOn, func(d Dependency) bool { return slices.Contains(rest, p.group(d.Service)) })
		})
		if g == nil {
			return refuse("remove one of these dependencies", "%s depends on a cycle of services", rest[0].title())
		}
		rest = filter(rest, func(other *Group) bool { return other != g })
		restarts := false
		for _, d := range g.DependsOn {
			other := p.group(d.Service)
			if err := p.checkDependency(g, other, d); err != nil {
				return err
			} else if other != nil {
				other.Job = other.Job || d.Condition == Completed
				restarts = restarts || d.Restart && other.has(func(c *Change) bool { return c.Restart || c.Pending && c.record.From != 0 })
			}
		}
		for _, c := range g.VMs {
			c.Restart = c.Restart || restarts && shouldRun(c.Before) && !c.Delete
			if g.Spec != nil {
				c.record.Order = order
			}
		}
	}
	return nil
}

func (g *Group) has(f func(*Change) bool) bool { return slices.ContainsFunc(g.VMs, f) }

func (p *Plan) checkDependency(g, other *Group, d Dependency) error {
	switch {
	case d.Optional || !g.has((*Change).Starts):
		return nil
	case other == nil || other.Spec == nil && len(other.VMs) == 0:
		return refuse("deploy that service, too", "%s depends on %s, which is not deployed", g.title(), d.Service)
	case len(other.VMs) > 0 && d.Condition != Completed && !other.has(func(c *Change) bool { return c.Create || shouldRun(c.Before) }):
		return refuseFor(DependencyIsDown, "run 'blixard start "+other.VMs[0].Name+"'", "%s depends on %s, which is stopped or paused", g.title(), d.Service)
	case other.Spec != nil && d.Condition == Completed && other.Spec.RestartPolicy <= blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS:
		return refuse("change the restart policy of "+d.Service, "%s waits for the end of %s, which always restarts", g.title(), d.Service)
	}
	return nil
}

// planRemovals decides about all that the project no longer has, and completes the records.
func (p *Plan) planRemovals() error {
	all := p.Changes()
	o := p.Options
	for _, c := range all {
		c.Delete = c.Delete || c.group.Removed && (o.Prune || o.Down)
		if c.Delete && o.DeleteData && c.Spec.GetImage() == nil {
			p.Warnings = append(p.Warnings, "The disks of the VM "+c.Name+" are deleted.")
		}
	}
	deleted := filter(all, func(c *Change) bool { return c.Delete && !c.isInRelease() })
	release := Release{Owner: o.Owner, Number: p.last.Number + 1, Deleted: len(deleted) > 0}
	if slices.ContainsFunc(all, func(c *Change) bool { return c.Pending && c.record.Number == p.last.Number }) {
		// this deploy completes that one
		release.Number = p.last.Number
		release.Deleted = release.Deleted || p.last.Deleted
	}
	for _, c := range filter(all, (*Change).isInRelease) {
		c.Replaces = filter(deleted, func(old *Change) bool { return old.group != c.group && competes(old.Spec, c.Spec) })
		r := &c.record
		if !c.Pending {
			r.FailedUnits = c.Before.GetStatus().GetBoot().GetFailedUnits()
			r.Prior = r.Release
			r.Added = c.Create && c.group.has(func(o *Change) bool { return !o.Create && !(o.Pending && o.record.Created) })
			r.From = 0
			r.Created = c.Create
			if c.Update {
				r.From = c.Before.Generation
			}
		} else if r.From == 0 && !r.Created && c.Update { // the pending change was a restart or a rollback
			r.From = c.Before.Generation
		}
		r.Owner = release.Owner
		r.Number = release.Number
		r.Deleted = release.Deleted
		r.Job = c.group.Job
	}
	p.planCleanup()
	// One VM that a rollback would not delete must have the release. Otherwise that rollback would undo an earlier one.
	kept := filter(all, func(c *Change) bool { return !c.Create && !c.Delete && c.group.Spec != nil })
	if len(kept) > 0 && !slices.ContainsFunc(kept, (*Change).isInRelease) &&
		slices.ContainsFunc(all, func(c *Change) bool { return c.Create || c.Delete || c.Retag }) {
		kept[0].record.Release = release
	}
	return nil
}

// competes reports whether two specs have the same volume or published port.
func competes(a, b *blixardv1.VMSpec) bool {
	ports := func(spec *blixardv1.VMSpec) []*blixardv1.PortForward {
		list := slices.Clone(spec.GetFlake().GetConfig().GetPorts())
		for _, i := range spec.Interfaces {
			list = append(list, i.Ports...)
		}
		return list
	}
	return slices.ContainsFunc(a.Volumes, func(m *blixardv1.VolumeMount) bool { return mounts(b, m.Volume) }) ||
		slices.ContainsFunc(ports(a), func(x *blixardv1.PortForward) bool {
			return slices.ContainsFunc(ports(b), func(y *blixardv1.PortForward) bool {
				return x.HostPort < y.HostPort+max(y.Count, 1) && y.HostPort < x.HostPort+max(x.Count, 1)
			})
		})
}

// isAddedReplica reports whether the release has added a VM to an older service. A rollback deletes such a VM.
func (c *Change) isAddedReplica() bool {
	isNew := func(o *Change) bool { return o.record.Created && o.record.Number == c.record.Number }
	return c.record.Added && isNew(c) && c.group.has(func(o *Change) bool { return !isNew(o) })
}

// planRollback returns the VMs of the last release to their earlier generations. A second rollback changes nothing.
func (p *Plan) planRollback() error {
	if len(p.Groups) == 0 {
		return refuseFor(NothingToRollBack, "check the name of the project", "the project %q has no VMs", p.Project.Name)
	}
	for _, c := range filter(p.Changes(), func(c *Change) bool { return c.record.Number == p.last.Number || c.record.Pending != 0 }) {
		switch from := p.generation(c.Before, c.record.From); {
		case c.isAddedReplica() || isDeleted(c.Before):
			c.Delete = true
			continue
		case c.record.Created:
			p.Notes = append(p.Notes, c.Name+" has no earlier version, and stays.")
			continue
		case c.record.From == 0 || c.record.From == c.Before.Generation:
			c.Pending = c.record.Pending != 0
		case from == nil:
			return refuseFor(GenerationIsGone, "deploy the earlier source instead", "the VM %s no longer has its generation %d", c.Name, c.record.From)
		case slices.ContainsFunc(from.Spec.Shares, func(s *blixardv1.Share) bool { return isMounted(c.Before.Spec.Volumes, s.MountPoint) && s.User != "" }):
			return refuse("deploy the earlier source instead", "the VM %s would return to a live share, which lacks the newer data of its volume", c.Name)
		default:
			c.Update = true
			c.Spec = from.Spec
			c.target = from.Generation
			if writesData(c.Before.Spec) {
				p.Notes = append(p.Notes, c.Name+" keeps its data as the newer version has left them.")
			}
		}
		c.Restart = shouldRun(c.Before) && !c.group.Job && (c.Update || c.Pending && c.Before.Status.GetGeneration() != c.Before.Generation)
		c.Down = c.isInRelease() && isDown(c.Before)
		c.record.From = 0
	}
	// As in planRemovals, one VM must keep the release. An interrupted deploy may have stored it only on added replicas.
	kept := filter(p.Changes(), func(c *Change) bool { return !c.Delete })
	if len(kept) > 0 && !slices.ContainsFunc(kept, func(c *Change) bool { return c.record.Number == p.last.Number }) {
		kept[0].record.Release = Release{Owner: p.last.Owner, Number: p.last.Number}
	}
	if p.last.Deleted {
		p.Notes = append(p.Notes, "The last deploy has also deleted VMs. Only a deploy of the earlier source creates them again.")
	}
	return nil
}

// Request returns the request that gives a VM its new spec or record. The request fails if a user has changed the VM since the plan.
func (p *Plan) Request(c *Change) proto.Message {
	r := c.record
	r.Pending = c.Before.GetGeneration()
	if c.Create || c.Update {
		r.Pending++
	}
	vm := c.Before
	annotations := r.annotate(p.Project.Name, c.group.Annotations)
	switch {
	case c.Create:
		req := &blixardv1.CreateVMRequest{Name: c.Name, Spec: c.Spec, Labels: c.group.Labels, Annotations: annotations}
		if c.record.Replica == 1 {
			req.TakeOver = c.group.TakeOver
		}
		return req
	case c.target != 0:
		restarts := c.Restart || takesAway(vm.Spec, p.generation(vm, c.target).GetSpec())
		return &blixardv1.RollbackVMRequest{
			Name: c.Name, Uid: vm.Uid, Revision: vm.Revision, Generation: c.target, Restart: restarts, Annotations: annotations}
	}
	req := &blixardv1.UpdateVMRequest{Name: c.Name, Uid: vm.Uid, Revision: vm.Revision, Annotations: annotations, UpdateMask: recordMask()}
	if c.Update {
		req.Spec = c.Spec
		req.UpdateMask = append(req.UpdateMask, "spec")
		req.ResolveImage = c.NewImage
		req.Restart = (c.Restart && !isNix(c.Spec)) || takesAway(vm.Spec, c.Spec)
	}
	return req
}

func recordMask() []string {
	return []string{"annotations." + vmspec.ProjectAnnotation, "annotations." + vmspec.RecordAnnotation}
}

// ValidName reports whether a project can have a name.
func ValidName(name string) bool { return vmspec.ValidateName(name) == nil }
