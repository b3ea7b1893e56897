package rollout

import (
	"cmp"
	"fmt"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	// quorumMachines is the number of machines from which a cluster continues without one of them.
	quorumMachines = 3
	// defaultCopies is the number of copies that the disks of a container image get in such a cluster.
	defaultCopies = 2

	replace = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
)

// countHosts returns the number of hosts with some labels.
func (p *Plan) countHosts(labels map[string]string) int {
	hosts := filter(p.cluster.Nodes, func(n *blixardv1.Node) bool { return n.Status.GetHost() && !lacksLabels(n.Labels, labels) })
	return len(hosts)
}

// setSurvival sets copies and on_host_loss where the source has none. Only container images get them without Options.Copies.
func (p *Plan) setSurvival(c *Change) {
	spec := c.Spec
	old := c.Before.GetSpec()
	if c.group.Spec.Copies == 0 {
		spec.Copies = p.copiesOfVolumes(c.group.Spec)
	}
	if spec.Copies == 0 {
		spec.Copies = old.GetCopies() // as the cluster does
	}
	if p.whyBound(c) != "" || spec.OnHostLoss == replace {
		return
	}

	// A VM with data survives through copies.
	wantedCopies := p.Options.Copies
	survivesByDefault := spec.GetImage() != nil && spec.OnHostLoss == 0 && p.countHosts(nil) >= quorumMachines
	if writesDisks(spec) {
		if wantedCopies != 0 {
			spec.Copies = wantedCopies
		} else if survivesByDefault && spec.Copies == 0 {
			spec.Copies = defaultCopies
		}
		return
	}

	// A VM without data is replaced.
	isDecided := spec.Copies != 0 || spec.OnHostLoss != 0
	if isDecided || spec.GetProcess() != nil {
		return
	}
	if survivesByDefault || wantedCopies > 1 || old.GetOnHostLoss() == replace {
		spec.OnHostLoss = replace
	}
}

// copiesOfVolumes returns the largest number of copies that the project declares for a volume that a spec writes.
func (p *Plan) copiesOfVolumes(spec *blixardv1.VMSpec) (copies uint32) {
	for _, mount := range spec.Volumes {
		if !mount.ReadOnly {
			volume := declared(p.Project.Volumes, mount.Volume)
			copies = max(copies, volume.Create.GetSpec().GetCopies())
		}
	}
	return copies
}

// whyBound returns why neither copies nor a new writable layer let a VM start on another host, or "".
func (p *Plan) whyBound(c *Change) string {
	spec := c.Spec
	config := c.Spec.GetFlake().GetConfig()
	readOnly := find(spec.Volumes, func(m *blixardv1.VolumeMount) bool { return m.ReadOnly })

	switch {
	case len(spec.Shares) > 0 && spec.Shares[0].User != "":
		return fmt.Sprintf("it shares %s live; 'blixard vm unshare %s' copies that into a volume", spec.Shares[0].Source, c.Name)
	case len(spec.Require) > 0 && p.countHosts(spec.Require) < 2:
		return "no other host has the labels that it requires"
	case spec.OnHostLoss == replace:
		return ""
	case len(spec.Shares) > 0:
		return "it uses " + spec.Shares[0].Source + " of its host"
	case len(config.GetOtherStorage()) > 0:
		return "it uses " + config.OtherStorage[0] + ", which can't have copies"
	case len(spec.Devices)+len(config.GetPciDevices()) > 0:
		return "it uses a device of its host"
	case readOnly != nil:
		return "it only reads the volume " + readOnly.Volume + ", and a reader does not move to a copy"
	}
	return ""
}

// whyLost returns why a VM would not start elsewhere after the loss of its host, or "".
func (p *Plan) whyLost(c *Change) string {
	if bound := p.whyBound(c); bound != "" {
		return bound
	}

	spec := c.Spec
	isStateless := !writesDisks(spec) && (spec.GetBoot() != nil || spec.GetNixos() != nil)
	switch {
	case spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT:
		return "its on_host_loss is wait"
	case spec.OnHostLoss == replace, c.copies() > 1, isStateless:
		return ""
	case spec.GetProcess() != nil:
		return "its directory is only there; on_host_loss: replace gives that up"
	}
	return "its disks have one copy; --copies 2 changes that"
}

func (c *Change) copies() uint32 {
	return cmp.Or(c.Spec.Copies, c.Before.GetEffectiveSpec().GetCopies())
}

// noteSurvival adds a note about each service that has VMs.
func (p *Plan) noteSurvival() {
	stays := func(c *Change) bool { return !c.Delete }
	groups := filter(p.Groups, func(g *Group) bool { return g.Spec != nil && g.has(stays) })
	if len(groups) == 0 {
		return
	}

	servers := filter(p.cluster.Nodes, func(n *blixardv1.Node) bool { return n.Status.GetServer() })
	if len(servers) < quorumMachines || p.countHosts(nil) < 2 {
		p.Notes = append(p.Notes, "No service would survive the loss of its host: that needs three servers and two hosts.")
		return
	}

	// A service is described by a VM that would be lost, or else by its first one.
	for _, g := range groups {
		example := find(g.VMs, func(c *Change) bool { return stays(c) && p.whyLost(c) != "" })
		if example == nil {
			example = g.VMs[0]
		}
		p.Notes = append(p.Notes, g.Name+" "+p.describeSurvival(example)+".")
	}
}

func (p *Plan) describeSurvival(c *Change) string {
	if why := p.whyLost(c); why != "" {
		return "would not survive the loss of its host: " + why
	}

	switch {
	case c.copies() > 1:
		return fmt.Sprintf("survives the loss of a host: its data have %d copies", c.copies())
	case c.Spec.GetImage() != nil:
		return "survives the loss of a host: it starts elsewhere with a new writable layer"
	}
	return "survives the loss of a host: it starts elsewhere with new disks"
}
