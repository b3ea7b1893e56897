package rollout

import (
	"cmp"
	"fmt"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	// quorumMachines is the number of machines from which a cluster continues without one of them.
	quorumMachines = 3
	replace        = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
)

// countHosts returns the number of hosts with some labels.
func (p *Plan) countHosts(labels map[string]string) int {
	return len(filter(p.cluster.Nodes, func(n *blixardv1.Node) bool { return n.Status.GetHost() && len(differing("", n.Labels, labels)) == 0 }))
}

// setSurvival sets copies and on_host_loss where the source has none. Only container images get them without Options.Copies.
func (p *Plan) setSurvival(c *Change) {
	spec := c.Spec
	old := c.Before.GetSpec()
	wanted := p.Options.Copies
	for _, m := range c.group.Spec.Volumes {
		if c.group.Spec.Copies == 0 && !m.ReadOnly {
			spec.Copies = max(spec.Copies, declared(p.Project.Volumes, m.Volume).Create.GetSpec().GetCopies())
		}
	}
	spec.Copies = cmp.Or(spec.Copies, old.GetCopies()) // as the cluster does
	isDefault := spec.GetImage() != nil && p.countHosts(nil) >= quorumMachines && spec.OnHostLoss == 0
	switch {
	case p.whyBound(c) != "" || spec.OnHostLoss == replace:
	case writesDisks(spec) && wanted != 0:
		spec.Copies = wanted
	case writesDisks(spec) && isDefault:
		spec.Copies = cmp.Or(spec.Copies, 2)
	case writesDisks(spec) || spec.Copies != 0 || spec.OnHostLoss != 0 || spec.GetProcess() != nil:
	case isDefault || wanted > 1 || old.GetOnHostLoss() == replace:
		spec.OnHostLoss = replace
	}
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
	spec := c.Spec
	switch bound := p.whyBound(c); {
	case bound != "":
		return bound
	case spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT:
		return "its on_host_loss is wait"
	case spec.OnHostLoss == replace || c.copies() > 1 || !writesDisks(spec) && (spec.GetBoot() != nil || spec.GetNixos() != nil):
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
	groups := filter(p.Groups, func(g *Group) bool { return g.Spec != nil && g.has(func(c *Change) bool { return !c.Delete }) })
	servers := len(filter(p.cluster.Nodes, func(n *blixardv1.Node) bool { return n.Status.GetServer() }))
	if len(groups) > 0 && (servers < quorumMachines || p.countHosts(nil) < 2) {
		p.Notes = append(p.Notes, "No service would survive the loss of its host: that needs three servers and two hosts.")
		return
	}
	for _, g := range groups {
		c := g.VMs[max(0, slices.IndexFunc(g.VMs, func(c *Change) bool { return !c.Delete && p.whyLost(c) != "" }))]
		note := "survives the loss of a host: it starts elsewhere with new disks"
		if why := p.whyLost(c); why != "" {
			note = "would not survive the loss of its host: " + why
		} else if c.copies() > 1 {
			note = fmt.Sprintf("survives the loss of a host: its data have %d copies", c.copies())
		} else if c.Spec.GetImage() != nil {
			note = "survives the loss of a host: it starts elsewhere with a new writable layer"
		}
		p.Notes = append(p.Notes, g.Name+" "+note+".")
	}
}
