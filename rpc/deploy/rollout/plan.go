package rollout

import (
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// MaxReplicas limits the VMs of one service.
const MaxReplicas = 1000

// Plan is the difference between a project and the cluster.
type Plan struct {
	Project *Project
	Options Options
	// Groups has the pods, and the services outside of them.
	Groups []*Group
	// Setup has the requests for networks, volumes and secrets that precede all changes of VMs. Cleanup follows them.
	Setup, Cleanup []proto.Message
	// Notes and Warnings are as in DeployPlan.
	Notes, Warnings []string
	// OneOff is the spec of Project.OneOff with the names that its secrets and volumes have in the cluster, or nil.
	OneOff *blixardv1.VMSpec
	// OneOffContainer is the VM or the container for ExecVMStart.one_off. Without one, the command needs a VM of its own.
	OneOffContainer string
	// OneOffStarts has the deployed dependencies that have ended, in the order of their starts. The caller starts them as
	// they are, and then makes the plan again. OneOffNotes are for the user of the command, even if nothing changes.
	OneOffStarts []*Change
	OneOffNotes  []string
	// BackupVMs and BackupVolumes have the data that the caller must save for Options.Backup.
	BackupVMs, BackupVolumes []string
	// RejectedCopies is the value of Options.RejectedCopies for another plan. If it is not empty after [Plan.Rehearse],
	// the caller must use that plan instead.
	RejectedCopies map[string]string

	sets     []*serviceSet
	moved    []*Change // in the order of their moves
	gathered []*Change // see OnlyMovesVolumes
	cluster  *Cluster
	last     Release                  // of the project's newest deploy
	taken    map[string]*blixardv1.VM // by name; nil for the new VMs of this plan
	volumes  []string                 // that the project declares or uses
	adopted  []string                 // those of volumes that come from an import
	secrets  map[string]string        // the version of each secret

	withDefaultCopies []*Change // see defaultNixOSCopies
	oneOffPlace       *Change   // that of OneOffContainer, if it is deployed
}

// Group is a service with its VMs or containers, or a pod with its one VM. A service that the project lacks has only a name.
type Group struct {
	*Service
	VMs              []*Change
	Skipped, Removed bool
	// Job means that another service waits for the end of this one.
	Job bool

	// PodServices are the services of a pod, and Pod is the pod of such a service.
	PodServices []*Group
	Pod         *Group
	// Superseded means that the VMs are deleted, and that their services continue in other groups.
	Superseded bool

	set       *serviceSet // of a pod with a selected service
	formers   []*Change   // the replicas that the service has in superseded groups
	isPlanned bool
}

// NewPlan returns the plan for a project. The arguments stay unchanged. An error is an [*Error].
func NewPlan(project *Project, cluster *Cluster, o Options) (*Plan, error) {
	p := &Plan{
		Project: project,
		Options: o,
		cluster: cluster,
		taken:   map[string]*blixardv1.VM{},
		secrets: map[string]string{},
	}
	p.groupVMs()

	var steps []func() error
	switch {
	case o.Down:
		steps = []func() error{p.planRemovals}
	case o.Rollback:
		steps = []func() error{p.planRollback}
	case project.OneOff != nil:
		steps = p.oneOffSteps()
	default:
		steps = []func() error{
			p.planResources, p.regroup, p.namePods, p.planServices, p.planPods,
			p.checkWriters, p.planDependencies, p.planRemovals, p.planBackups,
		}
	}
	for _, step := range append(steps, p.checkSameFlake) {
		if err := step(); err != nil {
			return nil, err
		}
	}

	p.warnOfOtherOwner()
	p.warnOfHostAccess()
	p.warnOfForgottenShares()
	p.noteHosts()
	p.noteMemoryExcesses()
	p.noteClients()
	return p, nil
}

// Changes returns all VMs of the plan. A pod that replaces another one may have its name.
func (p *Plan) Changes() (all []*Change) {
	for _, g := range p.Groups {
		all = append(all, g.VMs...)
	}
	return all
}

// HasChanges reports whether a rollout would change the cluster.
func (p *Plan) HasChanges() bool {
	if len(p.Setup) > 0 || len(p.Cleanup) > 0 || len(p.moved) > 0 {
		return true
	}
	return slices.ContainsFunc(p.Changes(), func(c *Change) bool { return c.isInRelease() || c.Deletes() || c.Amends() })
}

// TrashForecast returns the request that asks whether the trash can keep the data that a rollout deletes. It is empty
// if the rollout deletes none, or purges them.
func (p *Plan) TrashForecast() *blixardv1.ForecastTrashRequest {
	forecast := &blixardv1.ForecastTrashRequest{}
	if p.Options.Purge || p.OnlyMovesVolumes() {
		return forecast
	}

	for _, req := range p.Cleanup {
		if deletion, ok := req.(*blixardv1.DeleteVolumeRequest); ok {
			forecast.Volumes = append(forecast.Volumes, deletion.Name)
		}
	}
	for _, c := range p.Changes() {
		if c.Deletes() && !p.keepsDisks(c) && hasPersistentDisk(c.Before) {
			forecast.Vms = append(forecast.Vms, c.Name)
		}
	}
	return forecast
}

// Services returns the group of each service, whether or not it is in a pod.
func (p *Plan) Services() []*Group {
	return reject(p.allServices(), func(g *Group) bool { return g.unit().Superseded })
}

// allServices is Services with the superseded groups.
func (p *Plan) allServices() (all []*Group) {
	for _, g := range p.Groups {
		all = append(all, g.Services()...)
	}
	return all
}

// group returns the group of a service, or nil.
func (p *Plan) group(name string) *Group {
	for _, unit := range p.Groups {
		if g := findGroup(unit.Services(), name); g != nil && !unit.Superseded {
			return g
		}
	}
	return nil
}

func findGroup(list []*Group, name string) *Group {
	return find(list, func(g *Group) bool { return g.Name == name })
}

// ensureGroup returns the group of a service in a pod, or outside of all if pod is nil. It adds a missing one.
func (p *Plan) ensureGroup(pod *Group, name string) *Group {
	list := &p.Groups
	if pod != nil {
		list = &pod.PodServices
	}
	if g := find(*list, func(g *Group) bool { return g.Name == name && !g.IsPod() }); g != nil {
		return g
	}

	g := &Group{Service: &Service{Name: name}, Pod: pod}
	*list = append(*list, g)
	service := find(p.Project.Services, func(s *Service) bool { return s.Name == name })
	switch {
	case !p.hasSource():
		g.Removed = p.Options.Down
	case service != nil:
		g.Service = service
	case p.Project.Partial || slices.Contains(p.Project.Skipped, name):
		g.Skipped = true
	default:
		g.Removed = true
	}
	return g
}

// hasSource reports whether the plan uses the services of the project.
func (p *Plan) hasSource() bool { return !p.Options.Down && !p.Options.Rollback }

// groupVMs creates the groups with the existing VMs, and finds the last release.
func (p *Plan) groupVMs() {
	if p.hasSource() {
		for _, service := range p.Project.Services {
			p.ensureGroup(nil, service.Name)
		}
		for _, name := range p.Project.Skipped {
			p.ensureGroup(nil, name)
		}
	}

	// Volumes outlive the VMs, so they have the last owner of a project without VMs.
	for _, volume := range p.cluster.Volumes {
		if p.owns(volume) {
			p.last.Owner = RecordOf(volume.Annotations).Owner
		}
	}

	for _, vm := range p.cluster.VMs {
		p.taken[vm.Name] = vm
		record := RecordOf(vm.Annotations)
		switch {
		case !p.includes(vm, record.Service):
		case record.Pod:
			p.addPod(vm)
		default:
			p.addExisting(p.ensureGroup(nil, record.Service), vm)
		}
	}
}

// includes reports whether an existing VM of a service belongs to the project.
func (p *Plan) includes(vm *blixardv1.VM, service string) bool {
	if p.Project.Name != "" && IsInProject(vm, p.Project.Name) {
		return true
	}

	// A flake that was deployed without a name can get one, and keeps the VMs that it lists.
	isListed := slices.ContainsFunc(p.Project.Services, func(s *Service) bool { return s.Name == service && s.Spec.GetFlake() != nil })
	return isListed && IsInProject(vm, "")
}

// addExisting adds a VM or a container of the project to its group.
func (p *Plan) addExisting(g *Group, vm *blixardv1.VM) *Change {
	record := RecordOf(vm.Annotations)
	if g.Spec == nil && record.Job {
		g.Job = true
	}

	// A user's later change ends the pending state.
	if vm.Generation > record.Pending {
		mark.ReachIf(record.Pending != 0, "deploys: a user has changed a VM of an unfinished deploy")
		record = record.accepted()
	}
	c := &Change{
		Name:    vm.Name,
		Before:  vm,
		Spec:    vm.Spec,
		Running: p.generation(vm, vm.Status.GetGeneration()),
		group:   g,
		record:  record,
	}
	g.VMs = append(g.VMs, c)

	if record.Number > p.last.Number {
		p.last = record.Release
	}
	return c
}

func (p *Plan) generation(vm *blixardv1.VM, n uint32) *blixardv1.VMGeneration {
	return find(p.cluster.Generations[vm.GetName()], func(g *blixardv1.VMGeneration) bool { return g.Generation == n })
}

func (p *Plan) planServices() error {
	groups := p.Services()
	for _, g := range groups {
		if err := p.planService(g); err != nil {
			return err
		}
	}

	for _, g := range groups {
		startAfter := p.startAfter(g.DependsOn)
		for _, c := range g.VMs {
			if c.getsSpec() && !c.IsContainer() {
				c.Spec.StartAfter = append(c.Spec.StartAfter, startAfter...)
				c.planAdjustment()
			}
		}
	}
	return nil
}

// planService plans a selected service once, after those whose volumes it gets.
func (p *Plan) planService(g *Group) error {
	if g.Spec == nil || g.isPlanned {
		return nil
	}
	g.isPlanned = true
	for _, owner := range p.volumeOwners(g) {
		if err := p.planService(owner); err != nil {
			return err
		}
	}

	count := g.replicaCount()
	if count > MaxReplicas {
		return refuse(fmt.Sprint("use at most ", MaxReplicas), "%s has %d replicas", g.title(), count)
	}

	for _, c := range g.VMs {
		if c.record.Replica > count {
			c.Action = Delete
		}
	}
	for replica := 1; replica <= count; replica++ {
		if _, err := p.planReplica(g, replica); err != nil {
			return err
		}
	}
	if err := p.planTemporaryReplica(g, count+1); err != nil {
		return err
	}

	slices.SortStableFunc(g.VMs, func(a, b *Change) int { return a.record.Replica - b.record.Replica })
	return nil
}

// planTemporaryReplica adds the VM that serves during the restarts of a service with StartFirst.
func (p *Plan) planTemporaryReplica(g *Group, replica int) error {
	restarted := find(g.VMs, (*Change).Restarts)
	if restarted == nil || !g.Update.StartFirst {
		return nil
	}
	if g.Pod != nil {
		p.Notes = append(p.Notes, g.Name+" stops first in spite of start-first, because it is in a pod.")
		return nil
	}
	if writesData(restarted.Spec) {
		p.Notes = append(p.Notes, g.Name+" stops first in spite of start-first, because a second VM would lack its data.")
		return nil
	}

	if surplus := findReplica(g.VMs, replica); surplus != nil {
		surplus.Action = Keep
	}
	temporary, err := p.planReplica(g, replica)
	if err != nil {
		return err
	}
	temporary.Temporary = true
	return nil
}

// title returns the subject of an error about a service.
func (s *Service) title() string {
	if s.Position == "" {
		return "the service " + s.Name
	}
	return s.Position + ": the service " + s.Name
}

func findReplica(list []*Change, replica int) *Change {
	return find(list, func(c *Change) bool { return c.record.Replica == replica })
}

// addReplica adds a new VM or container to a group.
func (p *Plan) addReplica(g *Group, replica int) (*Change, error) {
	name, err := p.chooseName(g, replica)
	if err != nil {
		return nil, err
	}
	c := &Change{
		Name:   name,
		Action: Create,
		group:  g,
		record: Record{Service: g.Name, Replica: replica},
	}
	if former := findReplica(g.formers, replica); former != nil {
		c.Former = former.Before
	}
	if isStopped(c.Former) && !p.Options.StartEnded {
		c.Action = CreateStopped
	}

	g.VMs = append(g.VMs, c)
	if !c.IsContainer() {
		p.taken[name] = nil
	}
	return c, nil
}

func refuseDeleted(c *Change) error {
	return refuseFor(VMIsDeleting, "deploy again when it is gone", "the VM %s is being deleted", c.VM().Name)
}

func (p *Plan) planReplica(g *Group, replica int) (c *Change, err error) {
	c = findReplica(g.VMs, replica)
	if c == nil {
		c, err = p.addReplica(g, replica)
		if err != nil {
			return nil, err
		}
	} else if isDeleted(c.Before) {
		mark.Reach("deploys: a VM of the project is still being deleted")
		return nil, refuseDeleted(c)
	}

	if err := c.planTakeOver(); err != nil {
		return nil, err
	}

	if p.wakes(c) {
		c.requireRestart()
	}
	if !c.Creates() && g.Recreate == RecreateNever {
		return c, nil
	}

	if err := p.planSpec(c); err != nil {
		return nil, err
	}
	if !c.Creates() {
		c.planRecreation()
		p.withholdCopiesOfCompletedJob(c)
		p.compare(c)
	}
	return c, nil
}

// wakes reports whether a replica has ended, and the user wants such replicas started.
func (p *Plan) wakes(c *Change) bool { return p.hasSource() && p.Options.StartEnded && c.HasEnded() }

// planSpec gives a replica the spec of its service, with the names that the cluster has for its parts.
func (p *Plan) planSpec(c *Change) error {
	c.Spec = proto.CloneOf(c.group.Spec)
	c.Spec.OnUpdate = 0 // the rollout requests each restart
	p.setServiceName(c)
	p.setSize(c)
	p.useSecretVersions(c.Spec)
	if err := p.planMounts(c); err != nil {
		return err
	}
	if err := p.checkImports(c); err != nil {
		return err
	}
	p.warnOfSharing(c)
	p.warnOfLeftVolumes(c)

	if !c.IsContainer() {
		p.setSurvival(c)
	} else if c.Before != nil { // a change of the settings is one of the pod
		c.Spec = WithSettings(c.Spec, c.Before.Spec)
	}
	return nil
}

// setServiceName makes a VM a replica of its service, unless the source names another one. A single VM with the name
// of its service gets none, except for a container image.
func (p *Plan) setServiceName(c *Change) {
	g := c.group
	isSingle := c.Name == g.Name && g.Replicas == nil
	needsService := !isSingle || c.Spec.GetImage() != nil
	hasInterfaces := g.Links.Network == "" && !bootspec.IsPod(c.Spec)
	if c.Spec.Service != "" || !needsService || !hasInterfaces {
		return
	}

	c.Spec.Service = g.Name
	if p.Project.Name != "" {
		c.Spec.Service = p.Project.Name + "/" + g.Name
	}
}

// useSecretVersions replaces the names of the project's secrets with those of their versions.
func (p *Plan) useSecretVersions(spec *blixardv1.VMSpec) {
	for _, mount := range flatten(spec).Secrets {
		version := p.secrets[mount.Secret]
		if version == "" {
			continue
		}
		if mount.Variable == "" && mount.Path == "" {
			mount.Path = mount.Secret // the file keeps the name that the source uses
		}
		mount.Secret = version
	}
}

// chooseName returns the name of a new VM. If the short name is taken, the name begins with that of the project.
func (p *Plan) chooseName(g *Group, replica int) (string, error) {
	name := g.Name
	if g.Replicas != nil || replica > 1 {
		name = fmt.Sprint(name, "-", replica)
	}
	if g.Pod != nil {
		return bootspec.JoinName(g.Pod.VMs[0].Name, name), nil
	}

	// The VMs of a flake keep their names, because its secrets are encrypted for the host key of the name.
	_, isTaken := p.taken[name]
	siblingHasPrefix := g.has(func(c *Change) bool {
		return c.Name != g.Name && c.Name != fmt.Sprint(g.Name, "-", c.record.Replica)
	})
	needsPrefix := isTaken || siblingHasPrefix
	if needsPrefix && g.Spec.GetFlake() == nil {
		name = p.Project.Name + "-" + name
	}

	other, isTaken := p.taken[name]
	if !isTaken {
		return name, nil
	}

	project := other.GetProject()
	switch {
	case other == nil || IsInProject(other, p.Project.Name):
		return "", refuse("rename one of them", "%s and another one both have a VM named %s", g.title(), name)
	case project != "" && project != p.Project.Name:
		return "", refuse("use --project "+project+", or rename "+g.Name, "the VM %s belongs to the project %s", name, project)
	}
	return "", refuse("rename "+g.Name, "the VM %s exists, and no deploy has created it", name)
}

// compare decides what an existing VM needs. The running generation counts, so that a deploy completes an interrupted one.
func (p *Plan) compare(c *Change) {
	vm := c.Before
	isEvaluated := c.Spec.GetFlake().GetStorePath() != ""
	hasNewSystem := isEvaluated && needsBuild(vm, c.Spec.GetFlake())
	if isEvaluated && !hasNewSystem { // other parts of the flake may have changed
		c.Spec.Source = vm.Spec.Source
	}

	switch {
	case hasNewSystem:
		c.Diff = NewSystem
	case p.getsOtherImage(c):
		c.Diff = NewImage
	case !vmspec.SameGeneration(vm.Spec, c.Spec):
		c.Diff = NewSpec
	}
	c.Pending = c.record.Pending != 0
	c.Down = isDown(vm) && !p.Options.NoBootCheck
	hasOtherNetworks := !slices.Equal(c.record.InternalNetworks, RecordOf(vm.Annotations).InternalNetworks)
	changesOnlyRecord := !c.Updates() && (c.record.DeferredCopies != deferredCopiesOf(vm) || hasOtherNetworks)
	c.Retag = len(c.tagMask()) > 0 || vm.Project != p.Project.Name || changesOnlyRecord

	if c.needsRestart() {
		c.requireRestart()
	}
	p.planSwitch(c)
}

// planAdjustment notes a difference that needs no generation. The new spec must be complete.
func (c *Change) planAdjustment() {
	if !c.Creates() && c.Diff == SameSpec && !proto.Equal(c.Before.Spec, c.Spec) {
		c.Diff = Adjustment
	}
}

// getsOtherImage reports whether an existing VM, or a container of an existing pod, gets another image.
func (p *Plan) getsOtherImage(c *Change) bool {
	if c.group.IsPod() {
		return c.followsTags()
	}
	return p.hasOtherImage(c.Before, c.Spec)
}

// hasOtherImage reports whether a spec gives a VM, or one of its containers, another image.
func (p *Plan) hasOtherImage(vm *blixardv1.VM, spec *blixardv1.VMSpec) bool {
	return slices.ContainsFunc(bootspec.Containers(spec), func(container bootspec.Container) bool {
		view := named(blixardv1.ContainersOf(vm), bootspec.JoinName(vm.Name, container.Name))
		reference := container.Spec.GetImage().GetReference()
		return view != nil && reference != "" && p.isOtherImage(view, reference)
	})
}

// isOtherImage reports whether a reference names another container image than that of a VM. Digests are compared
// if the cluster has the image, and otherwise references.
func (p *Plan) isOtherImage(vm *blixardv1.VM, reference string) bool {
	image := p.cluster.Images[reference]
	if image == nil {
		return reference != vm.Spec.GetImage().GetReference()
	}
	root := named(vm.EffectiveSpec.GetBoot().GetDisks(), bootspec.RootDisk)
	return image.Uid != root.GetSource().GetDigest()
}

// needsRestart reports whether the deploy must restart an existing VM. Diff and Pending must be set.
func (c *Change) needsRestart() bool {
	vm := c.Before
	if !shouldRun(vm) {
		return false
	}
	if hasFailed(vm) && vm.Status.Finished {
		return true
	}

	// A VM that has never started does so with its newest spec.
	if vm.Status.GetGeneration() == 0 {
		return hasFailed(vm) && !c.Updates()
	}

	// The user may have removed an obstacle on the host, so the deploy must not report the earlier refusal again.
	wasRefused := hasFailed(vm) && record.IsRefusedStart(vocab.ReasonOf(vm.Status))
	if wasRefused && c.Pending && !c.Updates() {
		return true
	}

	if isNix(c.Spec) && c.Spec.Health == nil {
		running := c.Running.GetSpec()
		if running == nil {
			return true
		}
		beginsCopies := c.Spec.Copies > 1 && running.Copies <= 1 && hasOwnData(c.Spec)
		return beginsCopies || !proto.Equal(bootedPart(running), bootedPart(c.Spec))
	}

	// A host neither checks nor moves a VM that runs an earlier generation.
	if c.Updates() || vm.Status.Generation != vm.Generation {
		return true
	}

	// The cause of a failure may be another service, which this deploy corrects.
	// An unhealthy container restarts without its pod.
	isUnhealthy := vm.Status.Health == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY && !c.group.IsPod()
	isBroken := hasFailed(vm) || isUnhealthy
	return c.Pending && isBroken
}

// bootedPart returns the fields of a NixOS VM whose change needs a restart.
func bootedPart(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	part := &blixardv1.VMSpec{
		Source:      spec.Source,
		Secrets:     spec.Secrets,
		Interfaces:  spec.Interfaces,
		Shares:      spec.Shares,
		Health:      spec.Health,
		Service:     spec.Service,
		Hypervisor:  spec.Hypervisor,
		CpuModel:    spec.CpuModel,
		Vcpus:       spec.Vcpus,
		MemoryBytes: spec.MemoryBytes,

		ScratchVolumes: spec.ScratchVolumes,
	}
	if path := spec.GetFlake().GetStorePath(); path != "" {
		part.Source = &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{StorePath: path}}
	}
	return part
}

// tagMask returns the update mask for the labels and annotations that differ. A flake has none, so its VMs keep theirs.
func (c *Change) tagMask() (mask []string) {
	if c.Creates() || c.group.Spec == nil || c.group.Spec.GetFlake() != nil {
		return nil
	}

	for _, key := range slices.Sorted(maps.Keys(c.Before.Labels)) {
		if _, ok := c.group.Labels[key]; !ok {
			mask = append(mask, "labels."+key)
		}
	}
	mask = append(mask, differing("labels.", c.Before.Labels, c.group.Labels)...)
	return append(mask, differing("annotations.", c.Before.Annotations, c.group.Annotations)...)
}

// differing returns the wanted keys that old lacks or has with another value, each with a prefix. The annotations
// that a deploy sets itself are left out.
func differing(prefix string, old, wanted map[string]string) (mask []string) {
	for _, key := range slices.Sorted(maps.Keys(wanted)) {
		if key == vmspec.RecordAnnotation {
			continue
		}
		if value, ok := old[key]; !ok || value != wanted[key] {
			mask = append(mask, prefix+key)
		}
	}
	return mask
}

// lacksLabels reports whether any of the wanted labels is missing, or has another value.
func lacksLabels(have, wanted map[string]string) bool { return len(differing("", have, wanted)) > 0 }

// planRemovals decides about all that the project no longer has, and completes the records.
func (p *Plan) planRemovals() error {
	all := p.Changes()
	prunes := p.Options.Prune || p.Options.Down
	for _, c := range all {
		runsCommand := c.record.OneOff && !c.HasEnded() && !p.Options.Down
		if c.group.Removed && prunes && !runsCommand {
			c.Action = Delete
			for _, container := range c.Containers() {
				container.Action = Delete
			}
		}
		if c.Deletes() && p.Options.DeleteData && !RunsImages(c.Spec) {
			p.Warnings = append(p.Warnings, "The disks of the VM "+c.Name+" are deleted.")
		}
	}

	if err := p.checkDomainMoves(); err != nil {
		return err
	}

	deleted := filter(all, func(c *Change) bool { return c.Deletes() && !c.isInRelease() })
	release := p.nextRelease(deleted)
	for _, c := range filter(all, (*Change).isInRelease) {
		c.Replaces = filter(deleted, c.replaces)
		c.recordRelease(release)
	}
	p.planCleanup()

	// One VM that a rollback would not delete must have the release. Otherwise that rollback would undo an earlier one.
	kept := filter(all, func(c *Change) bool { return !c.Creates() && !c.Deletes() && c.group.Spec != nil })
	isRecorded := slices.ContainsFunc(kept, (*Change).isInRelease)
	changesOthers := slices.ContainsFunc(all, func(c *Change) bool { return c.Creates() || c.Deletes() || c.Amends() })
	if changesOthers && !isRecorded && len(kept) > 0 {
		kept[0].record.Release = release
	}
	return nil
}

// replaces reports whether a deleted VM must be gone before this one starts.
func (c *Change) replaces(old *Change) bool {
	if slices.Contains(c.group.formerVMs(), old) {
		return true
	}
	return old.group != c.group && competes(old.Spec, c.Spec)
}

// nextRelease returns the release of this deploy. A deploy that completes an unfinished one keeps its number.
func (p *Plan) nextRelease(deleted []*Change) Release {
	if p.joinsLastRelease() {
		return Release{Owner: p.last.Owner, Number: p.last.Number, Deleted: p.last.Deleted}
	}

	release := Release{Owner: p.Options.Owner, Number: p.last.Number + 1, Deleted: len(deleted) > 0}
	unfinished := filter(p.Changes(), func(c *Change) bool { return c.record.Pending != 0 && c.record.Number == p.last.Number })
	continuesLast := slices.ContainsFunc(unfinished, func(c *Change) bool { return c.Pending })
	if !continuesLast {
		return release
	}
	release.Deleted = release.Deleted || p.last.Deleted

	// Suppose that a deploy fails at worker, and the next one skips worker and succeeds. With the same number, that success
	// would still look unfinished. A later deploy of worker would join it, and the rollback of that deploy would undo both.
	isLeftOut := func(c *Change) bool { return !c.Pending && !c.Deletes() }
	if !slices.ContainsFunc(unfinished, isLeftOut) {
		mark.Reach("deploys: a deploy completes an interrupted one")
		release.Number = p.last.Number
	}
	return release
}

// recordRelease writes a release into the record of a VM. A pending VM keeps the way back to its last accepted state.
func (c *Change) recordRelease(release Release) {
	record := &c.record
	if !c.Pending {
		record.FailedUnits = c.Before.GetStatus().GetBoot().GetFailedUnits()
		record.Prior = record.Release
		record.Added = c.Creates() && c.group.has((*Change).isEstablished)
		record.Created = c.Creates()
		record.Regrouped = false
		record.Completed = hasCompleted(c.Before) && !c.group.IsPod()
		record.From = 0
	}

	// A pending restart or rollback has no earlier generation yet, and a created VM never gets one.
	lacksWayBack := record.From == 0 && !record.Created
	if c.Updates() && lacksWayBack {
		record.From = c.Before.Generation
	}

	// The earlier spec of a pod lacks the services whose VMs are deleted now.
	if record.Regrouped || len(c.group.formerVMs()) > 0 {
		record.Regrouped = true
		record.From = 0
	}

	record.Owner = release.Owner
	record.Number = release.Number
	record.Deleted = release.Deleted
	record.Job = c.group.Job
	record.Jobs = nil
	for _, service := range c.group.PodServices {
		if service.Job {
			record.Jobs = append(record.Jobs, service.Name)
		}
	}
}

// isEstablished reports whether neither this deploy nor an unfinished one has created the VM.
func (c *Change) isEstablished() bool {
	isUnacceptedCreation := c.Pending && c.record.Created
	return !c.Creates() && !isUnacceptedCreation
}

// competes reports whether two specs have the same volume, domain or published port.
func competes(a, b *blixardv1.VMSpec) bool {
	for _, mount := range flatten(a).Volumes {
		if mounts(b, mount.Volume) {
			return true
		}
	}
	return SharesDomainOrPort(a, b)
}

// SharesDomainOrPort reports whether two specs have the same domain or published port.
func SharesDomainOrPort(a, b *blixardv1.VMSpec) bool {
	for _, name := range vmspec.DomainNames(a) {
		if slices.Contains(vmspec.DomainNames(b), name) {
			return true
		}
	}

	for _, x := range publishedPorts(a) {
		for _, y := range publishedPorts(b) {
			if x.HostPort < portAfter(y) && y.HostPort < portAfter(x) {
				return true
			}
		}
	}
	return false
}

func publishedPorts(spec *blixardv1.VMSpec) []*blixardv1.PortForward {
	return append(PortsOf(spec), spec.GetFlake().GetConfig().GetPorts()...)
}

// PortsOf returns the ports of all interfaces in a written spec, which may be nil.
func PortsOf(spec *blixardv1.VMSpec) (ports []*blixardv1.PortForward) {
	for _, nic := range flatten(spec).Interfaces {
		ports = append(ports, nic.Ports...)
	}
	return ports
}

// portAfter returns the first port of the host after a range.
func portAfter(ports *blixardv1.PortForward) uint32 { return ports.HostPort + max(ports.Count, 1) }

// Request returns the request that gives a VM its new spec or record. The request fails if a user has changed the VM since the plan.
func (p *Plan) Request(c *Change) proto.Message {
	vm := c.Before

	// The pending generation is the one that the VM has after this request.
	record := c.record
	record.Pending = vm.GetGeneration()
	if c.Creates() || c.Updates() {
		record.Pending++
	}
	annotations := record.annotate(c.group.Annotations)

	if c.Creates() {
		req := &blixardv1.CreateVMRequest{Name: c.Name, Project: p.Project.Name, Spec: c.Spec, Labels: c.group.Labels, Annotations: annotations}
		req.Stopped = c.Action == CreateStopped
		req.ReuseOriginals = p.reusedBy(c, c.Spec)
		req.StoppedContainers = c.stoppedContainers()
		if c.record.Replica == 1 {
			req.TakeOver = c.group.TakeOver
		}
		return req
	}

	if c.target != 0 {
		restarts := c.Restarts() || takesAway(vm.Spec, p.generation(vm, c.target).GetSpec())
		return &blixardv1.RollbackVMRequest{
			Name:        c.Name,
			Uid:         vm.Uid,
			Revision:    vm.Revision,
			Generation:  c.target,
			Restart:     restarts,
			Annotations: annotations,

			ReuseOriginals: p.reusedBy(c, p.generation(vm, c.target).GetSpec()),
		}
	}

	req := &blixardv1.UpdateVMRequest{
		Name:        c.Name,
		Uid:         vm.Uid,
		Revision:    vm.Revision,
		Project:     p.Project.Name,
		Annotations: annotations,
		UpdateMask:  recordMask(),
	}
	if c.Diff == Adjustment {
		c.addAdjustment(req)
	}
	if c.Updates() {
		// A NixOS VM restarts in a later task, after its build.
		restartsAtOnce := c.Restarts() && !isNix(c.Spec)
		req.Spec = c.Spec
		req.UpdateMask = append(req.UpdateMask, "spec")
		req.StoppedContainers = c.stoppedContainers()
		req.ResolveImage = c.Diff == NewImage
		req.ReuseOriginals = p.reusedBy(c, c.Spec)
		req.Restart = restartsAtOnce || takesAway(vm.Spec, c.Spec)
	}
	return req
}

// acceptance returns the request that ends the pending state of the VM with a uid, and makes the changes of [Change.Amends].
func (p *Plan) acceptance(c *Change, uid string) *blixardv1.UpdateVMRequest {
	req := &blixardv1.UpdateVMRequest{
		Name:        c.Name,
		Uid:         uid,
		Project:     p.Project.Name,
		UpdateMask:  append(recordMask(), c.tagMask()...),
		Labels:      c.group.Labels,
		Annotations: c.record.accepted().annotate(c.group.Annotations),
	}
	if c.adjustsLast() {
		c.addAdjustment(req)
	}
	return req
}

// adjustsLast reports whether the VM gets its adjustment at the end of the deploy, because it has no earlier request.
func (c *Change) adjustsLast() bool { return c.Diff == Adjustment && !c.isInRelease() }

// addAdjustment adds the fields of an [Adjustment] to the first update of a VM.
func (c *Change) addAdjustment(req *blixardv1.UpdateVMRequest) {
	req.Revision = c.Before.Revision
	req.Spec = &blixardv1.VMSpec{Backup: c.Spec.Backup, BackupSystem: c.Spec.BackupSystem, OnHostLoss: c.Spec.OnHostLoss, StartAfter: c.Spec.StartAfter}
	req.UpdateMask = append(req.UpdateMask, backupPath, "spec.backup_system", "spec.on_host_loss", "spec.start_after")

	// A server of release 0.1.0 refuses the name of this field.
	if !slices.Equal(c.Spec.BackupExclude, c.Before.Spec.BackupExclude) {
		req.Spec.BackupExclude = c.Spec.BackupExclude
		req.UpdateMask = append(req.UpdateMask, "spec.backup_exclude")
	}
}

// removal returns the request that deletes a VM. last is the answer to the last change of that VM, or nil.
func (p *Plan) removal(c *Change, last *blixardv1.VM) *blixardv1.DeleteVMRequest {
	req := &blixardv1.DeleteVMRequest{Name: c.Name, Uid: last.GetUid(), Revision: last.GetRevision(), KeepDisks: p.keepsDisks(c)}

	// A recovery also deletes VMs, but the user has confirmed only the deletions of the plan.
	req.Purge = p.Options.Purge && c.Deletes() && !req.KeepDisks
	return req
}

// keepsDisks reports whether the deletion of a VM turns its disks into orphaned disks.
func (p *Plan) keepsDisks(c *Change) bool {
	deletesData := p.Options.DeleteData && c.Deletes()
	return !RunsImages(c.Spec) && !deletesData
}

// backupPath selects the schedule of a VM or a volume in an update mask.
const backupPath = "spec.backup"

func recordMask() []string {
	return []string{"annotations." + vmspec.RecordAnnotation}
}

// ValidName reports whether a project can have a name.
func ValidName(name string) bool { return vmspec.ValidateName(name) == nil }
