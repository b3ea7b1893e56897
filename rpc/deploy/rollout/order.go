package rollout

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A verb is the kind of a task. Each sends at most one request, or repeats one until its wait ends.
type verb int

const (
	send    verb = iota // the request of the task
	submit              // Plan.Request
	restart             // unless the last request has asked for that
	accept              // ends the pending state
	remove
	move    // Change.Move
	pause   // for UpdateConfig.DelayMs
	commit  // a later failure undoes nothing
	preview // see Step.Preview

	forgetBackup // clears Record.Backup

	inspect      // reads a VM after a failure, and decides about it
	checkSibling // fails if a replica is down, before the recovery stops another one
	revert       // to the generation before the release
	unstage      // gives a NixOS VM that was not restarted its spec back

	awaitSettled // no migration is under way
	awaitBuilt
	awaitPrebuilt
	awaitStarted
	awaitUp
	awaitStable // up for the time of UpdateConfig.MonitorMs
	awaitGone
	awaitCopied
	awaitMoved
	awaitVolumeGone // for at most VolumeDeletionMs
)

type task struct {
	verb verb
	*Change
	request proto.Message
	// optional means that a failure is only reported.
	optional bool
	// isPrerequisite is set if another service waits for the health or the completion of the VM.
	isPrerequisite bool
	// overtakes is set for the check of a replica that restarts later. If that is down, it restarts in the place of this one.
	overtakes *Change
}

// schedule is a list of tasks under construction.
type schedule struct {
	tasks []task
	// starting has the VMs that were started, and for which no task waits yet.
	starting []*Change
	// replaced has the VMs that are deleted before the commit.
	replaced []*Change
}

// add appends the tasks of the first verb for all VMs, then those of the second, and so on.
func (s *schedule) add(vms []*Change, verbs ...verb) {
	for _, v := range verbs {
		for _, c := range vms {
			if t := (task{verb: v, Change: c}); t.awaitsStart() && c.group.IsPod() {
				s.awaitContainers(c.Containers(), v)
			} else {
				s.tasks = append(s.tasks, t)
			}
		}
	}
}

// awaitContainers appends a wait for each container that the deploy answers for. A deleted one returns in a recovery.
func (s *schedule) awaitContainers(containers []*Change, await verb) {
	for _, c := range containers {
		isAffected := c.isInRelease() || c.Down || c.Deletes()
		if isAffected && !c.isLeftDown() {
			s.tasks = append(s.tasks, task{verb: await, Change: c, isPrerequisite: c.holdsBackOthers()})
		}
	}
}

// isLeftDown reports whether a container that the deploy skips is down already, so its restart proves nothing.
func (c *Change) isLeftDown() bool {
	return (c.group.Skipped || c.group.Removed) && isDown(c.Before)
}

// holdsBackOthers reports whether the failure of a container would keep another one of its pod from starting.
func (c *Change) holdsBackOthers() bool {
	return slices.ContainsFunc(c.VM().Containers(), func(other *Change) bool {
		dependency := other.dependencyOn(c)
		needsSuccess := dependency.GetCondition() > blixardv1.DependencyCondition_DEPENDENCY_CONDITION_STARTED
		mustStart := other.Starts() || other.Down
		return needsSuccess && !dependency.Optional && mustStart
	})
}

// addOne appends tasks for one VM.
func (s *schedule) addOne(c *Change, verbs ...verb) {
	s.add([]*Change{c}, verbs...)
}

// submitAfterMoves appends the submissions of some VMs. A drain may have begun to move one of them since the plan,
// and the cluster refuses a new spec during a move.
func (s *schedule) submitAfterMoves(vms ...*Change) {
	getsOtherSpec := func(c *Change) bool { return c.Diff != SameSpec }
	s.add(filter(vms, getsOtherSpec), awaitSettled)
	s.add(vms, submit)
}

func (s *schedule) send(requests ...proto.Message) {
	for _, req := range requests {
		s.tasks = append(s.tasks, task{request: req})
	}
}

// awaitStarting waits for all VMs that have started so far.
func (s *schedule) awaitStarting() {
	s.add(s.starting, awaitUp, awaitStable)
	s.starting = nil
}

// isStaged reports whether a VM gets its spec before any VM restarts, because its host must build it.
// Ports and networks change at once, so a VM with other ones gets its spec when its turn comes. So does a VM with other
// disks or secrets, because either the update or its reversal requires a restart.
func (c *Change) isStaged() bool {
	if !isNix(c.Spec) || !c.Updates() || c.target != 0 {
		return false
	}
	if takesAway(c.Before.Spec, c.Spec) || takesAway(c.Spec, c.Before.Spec) {
		return false
	}
	isEqual := func(a, b *blixardv1.Interface) bool { return proto.Equal(a, b) }
	return slices.EqualFunc(c.Spec.Interfaces, c.Before.Spec.Interfaces, isEqual) && slices.Equal(c.Spec.Domains, c.Before.Spec.Domains)
}

// takesAway reports whether the cluster changes the spec of a running VM from old to next only with a restart.
func takesAway(old, next *blixardv1.VMSpec) bool {
	return vmspec.FirstRemovedResource(old, next) != "" || vmspec.ChangedContainer(old, next) != ""
}

// tasks returns all tasks of a rollout that has no failure.
func (p *Plan) tasks() []task {
	if p.OnlyMovesVolumes() {
		return p.gatheringTasks()
	}

	groups := filter(p.Groups, func(g *Group) bool { return len(g.VMs) > 0 })
	slices.SortStableFunc(groups, func(a, b *Group) int { return a.VMs[0].record.Order - b.VMs[0].record.Order })
	var all []*Change
	for _, g := range groups {
		all = append(all, g.VMs...)
	}

	s := &schedule{}
	p.schedulePreparation(s, all)
	for _, g := range groups {
		p.scheduleGroup(s, g)
	}
	s.awaitStarting()
	for _, service := range p.oneOffDependents() {
		p.scheduleDependencies(s, &Group{Service: service})
	}

	// A VM may have failed since its own check, for example because of the new version of a later one.
	if released := filter(all, (*Change).isInRelease); len(released) > 1 {
		mayBeGone := func(c *Change) bool { return c.Deletes() || c.group.Job || c.Spec.GetDeleteAfterEnd() }
		s.add(reject(released, mayBeGone), awaitUp)
	}

	s.tasks = append(s.tasks, task{verb: commit})
	for _, g := range slices.Backward(groups) {
		s.add(reject(filter(g.VMs, (*Change).Deletes), s.isReplaced), remove, awaitGone)
	}
	p.scheduleCompletion(s, reject(all, (*Change).Deletes))
	p.scheduleMoves(s)
	return s.tasks
}

// schedulePreparation adds the tasks that precede the start and the restart of any VM.
func (p *Plan) schedulePreparation(s *schedule, all []*Change) {
	s.send(p.Setup...)

	// The VMs of a flake share their modules. Without this check, each repetition of a failed deploy would break one more.
	unproven := filter(all, func(c *Change) bool {
		isUntouched := !c.Updates() && !c.Restarts()
		return isNix(c.Spec) && isUntouched && (c.Pending || c.Down)
	})
	s.add(unproven, awaitStable)

	if slices.ContainsFunc(all, (*Change).stops) {
		s.send(prefetches(all)...)
	}

	// An earlier deploy may have submitted the spec with which a VM restarts now, so that build is awaited too.
	building := filter(all, func(c *Change) bool {
		onlyRestarts := c.Restarts() && !c.Updates() && c.Running != nil
		return c.isStaged() || (isNix(c.Spec) && onlyRestarts)
	})
	s.add(filter(all, (*Change).isStaged), awaitSettled, submit)
	s.awaitBuilds(building)
}

// scheduleCompletion adds the last tasks of a rollout. kept are the VMs that it does not delete.
func (p *Plan) scheduleCompletion(s *schedule, kept []*Change) {
	needsRecord := func(c *Change) bool { return c.isInRelease() || c.Amends() || c.hasNewRelease() }
	s.add(filter(kept, (*Change).adjustsLast), awaitSettled)
	isUnchangedAndDown := func(c *Change) bool { return c.Down && !c.isInRelease() }
	for _, c := range kept {
		if needsRecord(c) {
			s.addOne(c, accept)
		}
		if !isUnchangedAndDown(c) {
			p.releaseBackup(s, c)
		}
	}

	// The next deploy may need the name of a deleted volume.
	s.send(p.Cleanup...)
	for _, req := range p.Cleanup {
		if deletion, ok := req.(*blixardv1.DeleteVolumeRequest); ok {
			s.tasks = append(s.tasks, task{verb: awaitVolumeGone, request: &blixardv1.GetVolumeRequest{Name: deletion.Name}})
		}
	}

	// A repeated deploy with --copies changes nothing, but must not end before those exist.
	awaitsCopies := func(c *Change) bool {
		isAsked := p.Options.CopyCount > 1 && c.group.Spec != nil
		return c.awaitsCopies() || (isAsked && c.Before.GetStatus().GetHostLossRisk() == string(copies.NoCopy))
	}
	s.add(filter(kept, awaitsCopies), awaitCopied)
	for _, c := range filter(kept, isUnchangedAndDown) {
		s.addOne(c, awaitStable)
		p.releaseBackup(s, c)
	}
}

// awaitsCopies reports whether a VM survives its host only once its data or its system have reached another one.
func (c *Change) awaitsCopies() bool {
	// An earlier deploy may have ended before the system was copied.
	if c.Before.GetStatus().GetHostLossRisk() == string(copies.NoSystem) {
		return true
	}

	needsOnlySystem := isNix(c.Spec) && !vmspec.WaitsForHost(c.Spec)
	if needsOnlySystem && c.Amends() { // such as a new on_host_loss
		return true
	}
	return c.isInRelease() && (c.copyCount() > 1 || needsOnlySystem)
}

// scheduleMoves spreads the VMs, one at a time. That comes last, because a VM with data needs its complete copies.
func (p *Plan) scheduleMoves(s *schedule) {
	for _, c := range p.moved {
		if c.Move.Offline { // the other replicas serve meanwhile
			s.add(reject(c.group.VMs, (*Change).Deletes), awaitUp)
		}
		s.addOne(c, move, awaitMoved, awaitUp)
	}
}

// scheduleGroup adds the tasks that create, update and restart the VMs of a service.
func (p *Plan) scheduleGroup(s *schedule, g *Group) {
	if g.has((*Change).startsProgram) {
		p.scheduleDependencies(s, g)
	}
	for _, c := range g.VMs {
		if old := reject(c.Replaces, s.isReplaced); len(old) > 0 {
			s.awaitStarting()
			s.add(old, remove, awaitGone)
			s.replaced = append(s.replaced, old...)
		}
	}
	if g.IsPod() {
		s.addPod(g.VMs[0])
		return
	}

	// Before a service loses a replica, those that stay must be up, even if they are not changed.
	losesReplica := g.has((*Change).stops)
	for _, c := range reject(g.VMs, (*Change).Restarts) {
		if c.isInRelease() && !c.isStaged() {
			s.submitAfterMoves(c)
		}
		mustServe := losesReplica && !c.Deletes()
		if c.isInRelease() || mustServe {
			s.starting = append(s.starting, c)
		}
	}

	// Ended VMs serve no client, so they start together like new ones. One may need another to become healthy.
	restarts := filter(g.VMs, (*Change).Restarts)
	waking := filter(restarts, p.wakes)
	s.submitAfterMoves(waking...)
	s.add(waking, restart)
	s.starting = append(s.starting, waking...)

	s.addRestarts(g, reject(restarts, p.wakes))
}

func (s *schedule) isReplaced(c *Change) bool { return slices.Contains(s.replaced, c) }

// addPod adds the tasks that create, update or restart a pod, or only some of its containers. The host orders their starts.
func (s *schedule) addPod(pod *Change) {
	if !pod.isInRelease() {
		return
	}

	if pod.Restarts() {
		if !pod.Down { // as in addRestarts
			s.awaitStarting()
		}
		s.addOne(pod, awaitSettled, submit, restart)
	} else {
		s.submitAfterMoves(pod)
	}
	s.add(filter(pod.Containers(), (*Change).needsOwnRequest), restart)
	s.starting = append(s.starting, pod)
}

// addRestarts restarts some replicas of a service in batches.
func (s *schedule) addRestarts(g *Group, restarts []*Change) {
	// Replicas that are down come first, and then those with failed units, so that the last one that works is the last to stop.
	isDown := func(c *Change) bool { return c.Down }
	isDegraded := func(c *Change) bool { return len(c.Before.GetStatus().GetBoot().GetFailedUnits()) > 0 }
	restarts = slices.Concat(filter(restarts, isDegraded), reject(restarts, isDegraded))
	restarts = slices.Concat(filter(restarts, isDown), reject(restarts, isDown))

	batchSize := int(max(g.Update.Parallelism, 1))
	mayOvertake := !g.Job && !g.has((*Change).isStaged)
	var previous []*Change
	for batch := range slices.Chunk(restarts, batchSize) {
		// A batch whose replicas are all down does not wait for the starting VMs, which may wait for this repair.
		if working := reject(batch, isDown); len(working) > 0 {
			s.awaitStarting()
		}
		if previous != nil && g.Update.DelayMs > 0 {
			s.addOne(batch[0], pause)
		}

		// Another replica must be up now, and not only at the time of the plan or of its own restart.
		hasLaterBatch := len(batch) < len(restarts)
		if previous != nil {
			s.addOne(restarts[0], awaitUp)
			s.add(previous, awaitUp)
		} else if hasLaterBatch && mayOvertake && !batch[0].Down {
			last := restarts[len(restarts)-1]
			s.tasks = append(s.tasks, task{verb: awaitUp, Change: last, overtakes: batch[0]})
		}

		unstaged := reject(batch, (*Change).isStaged)
		building := filter(unstaged, func(c *Change) bool { return isNix(c.Spec) && c.Updates() })
		s.add(batch, awaitSettled)
		s.add(unstaged, submit)
		s.awaitBuilds(building)
		s.add(batch, restart, awaitUp, awaitStable)
		previous = batch
	}
}

func (p *Plan) scheduleDependencies(s *schedule, g *Group) {
	for _, dependency := range g.DependsOn {
		other := p.group(dependency.Service)
		if other == nil || p.ignores(other) {
			continue
		}

		await := awaitUp
		if dependency.Condition == Started {
			await = awaitStarted
		}
		for _, c := range reject(other.VMs, (*Change).Deletes) {
			// A container waits without a time limit for those before it, so their failure must be found first.
			if siblings := c.VM().Containers(); c.IsContainer() {
				s.awaitContainers(filter(siblings[:slices.Index(siblings, c)], (*Change).holdsBackOthers), awaitUp)
			}
			s.tasks = append(s.tasks, task{verb: await, Change: c, optional: dependency.Optional, isPrerequisite: await == awaitUp})
		}
	}
}

// prefetches returns the requests that copy new images and files to the hosts that will start them.
func prefetches(all []*Change) (list []proto.Message) {
	type transfer struct{ name, node string }
	seen := map[transfer]bool{}
	for _, c := range all {
		isRollback := c.target != 0
		if !c.Starts() || isRollback {
			continue
		}
		status := c.Before.GetStatus()
		node := cmp.Or(c.Outcome.GetNode(), status.GetNode())
		if node == "" || status.GetPhase() == blixardv1.VMPhase_VM_PHASE_UNREACHABLE {
			continue
		}

		for _, name := range c.newImages() {
			if key := (transfer{name, node}); name != "" && !seen[key] {
				list = append(list, &blixardv1.PrefetchImageRequest{Name: name, Node: node})
				seen[key] = true
			}
		}
	}
	return list
}

// newImages returns the digests of the files, and the reference of the container image, that are new to a VM. Some may be empty.
func (c *Change) newImages() []string {
	old := files(c.Before.GetSpec())
	names := reject(files(c.Spec), func(digest string) bool { return slices.Contains(old, digest) })
	for _, part := range append(c.Containers(), c) {
		isNew := part.Creates() || part.Diff == NewImage
		if isNew && !part.group.IsPod() {
			for _, image := range ImagesOf(part.Spec) {
				names = append(names, image.Reference)
			}
		}
	}
	return names
}

// files returns the digests of the uploaded files in a spec. Some may be empty.
func files(spec *blixardv1.VMSpec) []string {
	digests := []string{spec.GetBoot().GetKernel().GetDigest(), spec.GetBoot().GetInitrd().GetDigest()}
	for _, d := range spec.GetBoot().GetDisks() {
		digests = append(digests, d.Source.GetDigest())
	}
	for _, image := range ImagesOf(spec) {
		for _, f := range image.Files {
			digests = append(digests, f.Source.GetDigest())
		}
	}
	return digests
}

// Submissions returns the VMs that get a request of [Plan.Request], in the order of the rollout.
func (p *Plan) Submissions() (list []*Change) {
	for _, t := range p.tasks() {
		if t.verb == submit {
			list = append(list, t.Change)
		}
	}
	return list
}
