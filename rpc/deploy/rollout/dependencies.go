package rollout

import (
	"cmp"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// planDependencies checks depends_on, and numbers the services so that each follows its dependencies.
func (p *Plan) planDependencies() error {
	rest := reject(p.Groups, func(g *Group) bool { return g.Superseded })
	slices.SortStableFunc(rest, func(a, b *Group) int { return a.rank() - b.rank() })

	for order := 1; len(rest) > 0; order++ {
		g := find(rest, func(g *Group) bool { return !p.dependsOnAny(g, rest) })
		if g == nil {
			return refuse("remove one of these dependencies", "%s depends on a cycle of services", rest[0].title())
		}
		rest = filter(rest, func(other *Group) bool { return other != g })

		for _, service := range g.Services() {
			if err := p.applyDependencies(service); err != nil {
				return err
			}
		}
		if g.Spec != nil {
			for _, c := range g.VMs {
				c.record.Order = order
				order += len(c.Containers()) // see RecordOf
			}
		}
	}
	return nil
}

// rank orders services that don't depend on each other. A version proves itself where a failure costs least: in the
// broken VMs of an earlier deploy, then in new VMs, and only then in restarts.
func (g *Group) rank() int {
	isBroken := g.has(func(c *Change) bool { return c.Pending && c.Down })
	isUpdated := g.has((*Change).Updates)
	switch {
	case isBroken && isUpdated:
		return 0
	case isBroken:
		return 1
	case !g.has((*Change).Restarts):
		return 2
	}
	return 3
}

func (p *Plan) dependsOnAny(g *Group, others []*Group) bool {
	return slices.ContainsFunc(g.DependsOn, func(d Dependency) bool {
		other := p.group(d.Service)
		return other != nil && slices.Contains(others, other.unit())
	})
}

// applyDependencies checks the dependencies of a service, marks the jobs among them, and restarts the service with
// those that require it.
func (p *Plan) applyDependencies(g *Group) error {
	hasRestartingDependency := false
	for _, dependency := range g.DependsOn {
		other := p.group(dependency.Service)
		if err := p.checkDependency(g, other, dependency); err != nil {
			return err
		}
		if other == nil {
			continue
		}

		if dependency.Condition == Completed {
			other.Job = true
		}
		if dependency.Restart && other.has((*Change).restartsDependents) {
			hasRestartingDependency = true
		}
	}

	if hasRestartingDependency {
		for _, c := range g.VMs {
			if shouldRun(c.Before) && !c.Deletes() {
				c.requireRestart()
			}
		}
	}
	return nil
}

// restartsDependents reports whether this deploy restarts the VM, or an unfinished one has updated it.
func (c *Change) restartsDependents() bool {
	hasPendingUpdate := c.Pending && c.record.From != 0
	return c.Restarts() || hasPendingUpdate
}

func (g *Group) has(f func(*Change) bool) bool { return slices.ContainsFunc(g.VMs, f) }

// ignores reports whether services start without a dependency, which may be nil.
func (p *Plan) ignores(dependency *Group) bool {
	return p.Options.NoDependencies && dependency != nil && dependency.Skipped
}

// checkDependency refuses a dependency of g that can't reach its condition. other is its group, or nil.
func (p *Plan) checkDependency(g, other *Group, d Dependency) error {
	if d.Optional || p.ignores(other) || !g.has((*Change).Starts) {
		return nil
	}

	isDeployed := other != nil && (other.Spec != nil || len(other.VMs) > 0)
	if !isDeployed {
		return refuse("deploy that service, too", "%s depends on %s, which is not deployed", g.title(), d.Service)
	}

	if d.Condition == Completed {
		// The policy that is not set also means always.
		if other.Spec != nil && other.Spec.RestartPolicy <= blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS {
			return refuse("change the restart policy of "+d.Service, "%s waits for the end of %s, which always restarts", g.title(), d.Service)
		}
		return nil
	}

	willRun := other.has(func(c *Change) bool { return c.Starts() || shouldRun(c.Before) || p.startsForOneOff(c) })
	if len(other.VMs) == 0 || willRun {
		return nil
	}

	first := other.VMs[0]
	if first.Before.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_PAUSED {
		return refuseFor(DependencyIsDown, "run 'blixard vm resume "+first.Name+"'", "%s depends on %s, which is paused", g.title(), d.Service)
	}
	return refuseFor(DependencyIsDown, "run 'blixard start "+first.Name+"'", "%s depends on %s, which is stopped", g.title(), d.Service)
}

// conditions has the Condition for each number of a DependencyCondition.
var conditions = []Condition{1: Started, 2: Healthy, 3: Completed}

// DependenciesOf returns the dependencies of a VM in a flake. An unknown condition counts as Started.
func DependenciesOf(vm *blixardv1.FlakeVM) (list []Dependency) {
	for _, declared := range vm.DependsOn {
		dependency := Dependency{Service: declared.Name, Condition: Started}
		if number := int(declared.Condition); 0 < number && number < len(conditions) {
			dependency.Condition = conditions[number]
		}
		list = append(list, dependency)
	}
	return list
}

// startAfter returns the dependencies of a service by their names in the cluster, so that they also order the starts
// that no deploy makes. All services must be planned.
func (p *Plan) startAfter(dependencies []Dependency) (list []*blixardv1.Dependency) {
	for _, dependency := range dependencies {
		other := p.group(dependency.Service)
		if other == nil {
			continue
		}

		if kept := reject(other.VMs, (*Change).Deletes); len(kept) > 0 && !other.Removed {
			list = append(list, dependency.on(cmp.Or(kept[0].Spec.Service, kept[0].Name)))
		}
	}
	return list
}

// on returns the dependency for a spec, in which the other service has a name.
func (d Dependency) on(name string) *blixardv1.Dependency {
	return &blixardv1.Dependency{
		Name:      name,
		Condition: blixardv1.DependencyCondition(slices.Index(conditions, d.Condition)),
		Optional:  d.Optional,
	}
}
