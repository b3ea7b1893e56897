package rollout

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// isAddedReplica reports whether the release has added a VM to an older service. A rollback deletes such a VM, unless
// the service has only those left. An older replica may have the same number, if the release has taken several deploys.
func (c *Change) isAddedReplica() bool {
	stays := func(other *Change) bool { return !other.record.Added || other.record.Number != c.record.Number }
	return c.record.Added && c.group.has(stays)
}

// returnsWithoutRunning reports whether a VM in some state gets its earlier spec back, but no restart. Suppose that seed has
// imported data at the last deploy, and again with this one. To run its earlier version now would import the old data twice.
func (c *Change) returnsWithoutRunning(vm *blixardv1.VM) bool {
	return c.group.Job || (c.record.Completed && vm.GetStatus().GetFinished())
}

// planRollback returns the VMs of the last release to their earlier generations. A second rollback changes nothing.
func (p *Plan) planRollback() error {
	if len(p.Groups) == 0 {
		return refuseFor(NothingToRollBack, "check the name of the project", "the project %q has no VMs", p.Project.Name)
	}

	hasLastRelease := func(c *Change) bool { return c.record.Number == p.last.Number }
	for _, c := range p.Changes() {
		if hasLastRelease(c) || c.record.Pending != 0 {
			mark.ReachIf(c.record.Pending != 0, "deploys: a rollback finds an unfinished deploy")
			if err := p.planRollbackOf(c); err != nil {
				return err
			}
		}
	}

	// As in planRemovals, one VM must keep the release. An interrupted deploy may have stored it only on added replicas.
	kept := reject(p.Changes(), (*Change).Deletes)
	if len(kept) > 0 && !slices.ContainsFunc(kept, hasLastRelease) {
		mark.Reach("deploys: a rollback deletes all VMs that store the last release")
		kept[0].record.Release = Release{Owner: p.last.Owner, Number: p.last.Number}
	}

	if p.last.Deleted {
		p.Notes = append(p.Notes, "The last deploy has also deleted VMs. Only a deploy of the earlier source creates them again.")
	}
	return nil
}

// LeavesDeletedVMs reports whether the plan is the rollback of a deploy that has also deleted VMs.
func (p *Plan) LeavesDeletedVMs() bool { return p.Options.Rollback && p.last.Deleted }

// planRollbackOf undoes the last release for one VM.
func (p *Plan) planRollbackOf(c *Change) error {
	vm := c.Before
	if c.isAddedReplica() || isDeleted(vm) {
		c.Action = Delete
		return nil
	}
	if c.record.Regrouped {
		return refuseFor(PodHasChanged, "deploy the earlier source instead", "the last deploy has formed or split a pod, and has moved services to %s", c.Name)
	}
	if c.record.Created {
		p.Notes = append(p.Notes, c.Name+" has no earlier version, and stays.")
		return nil
	}

	if c.record.From == 0 || c.record.From == vm.Generation {
		c.Pending = c.record.Pending != 0
	} else if err := p.planEarlierGeneration(c); err != nil {
		return err
	}

	awaitsRestart := c.Pending && vm.Status.GetGeneration() != vm.Generation
	mayRestart := shouldRun(vm) && !c.returnsWithoutRunning(vm)
	if mayRestart && (c.Updates() || awaitsRestart) {
		c.Action = Restart
	}
	c.Down = c.isInRelease() && isDown(vm)
	c.record.From = 0
	if c.Updates() && c.record.Pending == 0 {
		c.record.FailedUnits = vm.Status.GetBoot().GetFailedUnits()
	}
	if c.group.IsPod() {
		p.planEarlierContainers(c)
	}
	return nil
}

// planEarlierContainers derives the changes of the containers from the spec to which their pod returns.
func (p *Plan) planEarlierContainers(pod *Change) {
	for _, c := range pod.Containers() {
		c.Action = Delete
	}

	for _, container := range bootspec.Containers(pod.Spec) {
		record := parseRecord(container.PodEntry.Annotations[vmspec.ContainerAnnotation])
		c := find(pod.Containers(), func(c *Change) bool { return c.containerName() == container.Name })
		if c == nil {
			g := p.ensureGroup(pod.group, record.Service)
			c = &Change{Name: bootspec.JoinName(pod.Name, container.Name), Action: Create, group: g, record: record}
			g.VMs = append(g.VMs, c)
		} else {
			c.Action = Keep
		}

		c.Spec = bootspec.SpecOf(cmp.Or(c.Spec, pod.Spec), container.PodEntry)
		if !c.Creates() && !proto.Equal(c.Spec, c.Before.Spec) {
			c.Diff = NewSpec
		}
		c.Pending = pod.Pending
		c.container = container.PodEntry
		c.target = pod.target
	}
	sortPodServices(pod.group)
	p.restartContainers(pod)
}

// planEarlierGeneration updates a VM to the generation that it had before its release.
func (p *Plan) planEarlierGeneration(c *Change) error {
	from := p.generation(c.Before, c.record.From)
	if from == nil {
		return refuseFor(GenerationIsGone, "deploy the earlier source instead", "the VM %s no longer has its previous spec (generation %d)", c.Name, c.record.From)
	}
	if err := checkKeepsStorage(c.Name, c.Before.Spec, from.Spec); err != nil {
		return err
	}

	c.Diff = NewSpec
	c.Spec = from.Spec
	c.target = from.Generation
	if writesData(c.Before.Spec) {
		p.Notes = append(p.Notes, c.Name+" keeps its data as the newer version has left them.")
	}
	return nil
}

// checkKeepsStorage refuses the return of a VM to a spec in which a mount has outdated data.
func checkKeepsStorage(name string, present, from *blixardv1.VMSpec) error {
	for _, container := range bootspec.Containers(present) {
		earlier, _ := bootspec.FindContainer(from, container.Name)
		for _, share := range earlier.Spec.GetShares() {
			if share.User != "" && isMounted(container.Spec.Volumes, share.MountPoint) {
				return refuse("deploy the earlier source instead", "the VM %s would return to a live share, which lacks the newer data of its volume", name)
			}
		}
		for _, share := range container.Spec.Shares {
			if share.User != "" && !share.ReadOnly && isMounted(earlier.Spec.GetVolumes(), share.MountPoint) {
				return refuse("change the source instead", "the VM %s would return to a volume, which lacks the newer data of its live share", name)
			}
		}
	}
	return nil
}
