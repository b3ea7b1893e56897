package rollout

import (
	"google.golang.org/protobuf/proto"
)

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

	// The VM has the named volumes of the first replica. The cluster gives it unnamed ones of its own.
	c := &Change{Name: service.Name, Spec: proto.CloneOf(service.Spec), group: &Group{Service: service}, record: Record{Replica: 1}}
	if first := find(p.group(service.Name).VMs, func(c *Change) bool { return c.record.Replica == 1 }); first != nil {
		c.Before = first.Before
	}
	p.useSecretVersions(c.Spec)
	if err := p.planNamedVolumes(c); err != nil {
		return err
	}
	p.warnOfSharing(c)
	p.OneOff = c.Spec
	return nil
}

// OneOffAnnotations returns the annotations for a one-off VM with a name. As in Compose, it then counts as a service
// that the source no longer has, so --prune and --down delete it.
func (p *Plan) OneOffAnnotations(name string) map[string]string {
	return Record{Service: name, Replica: 1, OneOff: true}.annotate(p.Project.Name, nil)
}
