package rollout

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A verb is the kind of a task. Each sends at most one request, or repeats one until its wait ends.
type verb int

const (
	send    verb = iota // the request of the task
	submit              // Plan.Request
	restart             // unless the last request has ordered that
	accept              // ends the pending state
	remove
	pause  // for UpdateConfig.DelayMs
	commit // a later failure undoes nothing

	inspect // reads a VM after a failure, and decides about it
	revert  // to the generation before the release
	unstage // gives a NixOS VM that was not restarted its spec back

	awaitSettled // no migration is under way
	awaitBuilt
	awaitStarted
	awaitUp
	awaitStable // up for the time of UpdateConfig.MonitorMs
	awaitGone
	awaitCopied
	awaitVolumeGone // for at most VolumeDeletionMs
)

type task struct {
	verb verb
	*Change
	request proto.Message
	// optional means that a failure is only reported.
	optional bool
	// overtakes is set for the check of a replica that restarts later. If that is down, it restarts in the place of this one.
	overtakes *Change
}

// schedule is a list of tasks under construction.
type schedule struct {
	tasks []task
	// starting has the VMs that were started, and for which no task waits yet.
	starting []*Change
}

// add appends the tasks of the first verb for all VMs, then those of the second, and so on.
func (s *schedule) add(vms []*Change, verbs ...verb) {
	for _, v := range verbs {
		for _, c := range vms {
			s.tasks = append(s.tasks, task{verb: v, Change: c})
		}
	}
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
	if !isNix(c.Spec) || !c.Update || c.target != 0 {
		return false
	}
	if takesAway(c.Before.Spec, c.Spec) || takesAway(c.Spec, c.Before.Spec) {
		return false
	}
	return slices.EqualFunc(c.Spec.Interfaces, c.Before.Spec.Interfaces, func(a, b *blixardv1.Interface) bool { return proto.Equal(a, b) })
}

// takesAway reports whether the cluster changes the spec of a running VM from old to next only with a restart.
func takesAway(old, next *blixardv1.VMSpec) bool { return vmspec.TakenAway(old, next) != "" }

// tasks returns all tasks of a rollout that has no failure.
func (p *Plan) tasks() []task {
	groups := filter(p.Groups, func(g *Group) bool { return len(g.VMs) > 0 })
	slices.SortStableFunc(groups, func(a, b *Group) int { return a.VMs[0].record.Order - b.VMs[0].record.Order })
	var all []*Change
	for _, g := range groups {
		all = append(all, g.VMs...)
	}
	s := &schedule{}
	s.send(p.Setup...)
	// The VMs of a flake share their modules. Without this check, each repetition of a failed deploy would break one more.
	s.add(filter(all, func(c *Change) bool { return isNix(c.Spec) && (c.Pending || c.Down) && !c.Update && !c.Restart }), awaitStable)
	if slices.ContainsFunc(all, func(c *Change) bool { return c.Restart || c.Delete }) {
		s.send(prefetches(all)...)
	}
	s.add(filter(all, (*Change).isStaged), awaitSettled, submit)
	s.add(filter(all, func(c *Change) bool {
		return c.isStaged() || isNix(c.Spec) && c.Restart && c.Running != nil && !c.Update
	}), awaitBuilt)
	for _, g := range groups {
		p.scheduleGroup(s, g)
	}
	s.awaitStarting()

	s.tasks = append(s.tasks, task{verb: commit})
	for _, g := range slices.Backward(groups) {
		s.add(filter(g.VMs, func(c *Change) bool { return c.Delete }), remove, awaitGone)
	}
	kept := filter(all, func(c *Change) bool { return !c.Delete })
	s.add(filter(kept, func(c *Change) bool { return c.isInRelease() || c.Retag || c.hasNewRelease() }), accept)
	s.send(p.Cleanup...)
	for _, req := range p.Cleanup { // the next deploy may need the name
		if deletion, ok := req.(*blixardv1.DeleteVolumeRequest); ok {
			s.tasks = append(s.tasks, task{verb: awaitVolumeGone, request: &blixardv1.GetVolumeRequest{Name: deletion.Name}})
		}
	}
	s.add(filter(kept, func(c *Change) bool { return c.isInRelease() && c.copies() > 1 }), awaitCopied)
	s.add(filter(kept, func(c *Change) bool { return c.Down && !c.isInRelease() }), awaitStable)
	return s.tasks
}

func (p *Plan) scheduleGroup(s *schedule, g *Group) {
	if g.has((*Change).Starts) {
		p.scheduleDependencies(s, g)
	}
	for _, c := range filter(g.VMs, func(c *Change) bool { return len(c.Replaces) > 0 }) {
		s.awaitStarting()
		s.add(c.Replaces, remove, awaitGone)
	}
	s.add(filter(g.VMs, func(c *Change) bool { return c.isInRelease() && !c.Restart && !c.isStaged() }), submit)
	losesReplica := g.has(func(c *Change) bool { return c.Restart || c.Delete })
	others := filter(g.VMs, func(c *Change) bool { return !c.Restart && (c.isInRelease() || losesReplica && !c.Delete) })
	s.starting = append(s.starting, others...)

	// Replicas that are down come first, so that the last one that works is the last to stop.
	restarts := filter(g.VMs, func(c *Change) bool { return c.Restart })
	restarts = slices.Concat(filter(restarts, func(c *Change) bool { return c.Down }), filter(restarts, func(c *Change) bool { return !c.Down }))
	var previous []*Change
	for batch := range slices.Chunk(restarts, int(max(g.Update.Parallelism, 1))) {
		if slices.ContainsFunc(batch, func(c *Change) bool { return !c.Down }) { // the others may wait for this repair
			s.awaitStarting()
		}
		if previous != nil && g.Update.DelayMs > 0 {
			s.add(batch[:1], pause)
		}
		// Another replica must be up now, and not only at the time of the plan or of its own restart.
		if last := restarts[len(restarts)-1]; previous != nil {
			s.add(append(restarts[:1:1], previous...), awaitUp)
		} else if len(batch) < len(restarts) && !batch[0].Down && !g.Job && !g.has((*Change).isStaged) {
			s.tasks = append(s.tasks, task{verb: awaitUp, Change: last, overtakes: batch[0]})
		}
		s.add(batch, awaitSettled)
		s.add(filter(batch, func(c *Change) bool { return !c.isStaged() }), submit)
		s.add(filter(batch, func(c *Change) bool { return isNix(c.Spec) && c.Update && !c.isStaged() }), awaitBuilt)
		s.add(batch, restart, awaitUp, awaitStable)
		previous = batch
	}
}

func (p *Plan) scheduleDependencies(s *schedule, g *Group) {
	for _, d := range g.DependsOn {
		v := awaitUp
		if d.Condition == Started {
			v = awaitStarted
		}
		if other := p.group(d.Service); other != nil {
			for _, c := range filter(other.VMs, func(c *Change) bool { return !c.Delete }) {
				s.tasks = append(s.tasks, task{verb: v, Change: c, optional: d.Optional})
			}
		}
	}
}

// prefetches returns the requests that copy new images and files to the hosts that will start them.
func prefetches(all []*Change) (list []proto.Message) {
	seen := map[[2]string]bool{}
	for _, c := range all {
		node := cmp.Or(c.Outcome.GetNode(), c.Before.GetStatus().GetNode())
		if !c.Starts() || c.target != 0 || node == "" || c.Before.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_UNREACHABLE {
			continue
		}
		names := filter(files(c.Spec), func(digest string) bool { return !slices.Contains(files(c.Before.GetSpec()), digest) })
		if c.Create || c.NewImage {
			names = append(names, c.Spec.GetImage().GetReference())
		}
		for _, name := range names {
			if key := [2]string{name, node}; name != "" && !seen[key] {
				list = append(list, &blixardv1.PrefetchImageRequest{Name: name, Node: node})
				seen[key] = true
			}
		}
	}
	return list
}

// files returns the digests of the uploaded files in a spec. Some may be empty.
func files(spec *blixardv1.VMSpec) []string {
	digests := []string{spec.GetBoot().GetKernel().GetDigest(), spec.GetBoot().GetInitrd().GetDigest()}
	for _, d := range spec.GetBoot().GetDisks() {
		digests = append(digests, d.Source.GetDigest())
	}
	for _, f := range spec.GetImage().GetFiles() {
		digests = append(digests, f.Source.GetDigest())
	}
	return digests
}

// Submissions returns the VMs that get a request of [Plan.Request], in the order of the rollout.
func (p *Plan) Submissions() (list []*Change) {
	for _, t := range filter(p.tasks(), func(t task) bool { return t.verb == submit }) {
		list = append(list, t.Change)
	}
	return list
}
