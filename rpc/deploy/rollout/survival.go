package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/rehearse"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	// quorumMachines is the number of machines from which a cluster continues without one of them.
	quorumMachines = 3
	// defaultCopyCount is the least number of copies that the disks of a container image get in such a cluster.
	defaultCopyCount = 2

	replace = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
)

// countHosts returns the number of hosts with some labels.
func (p *Plan) countHosts(labels map[string]string) int {
	hosts := filter(p.cluster.Nodes, func(n *blixardv1.Node) bool { return n.Status.GetHost() && !lacksLabels(n.Labels, labels) })
	return len(hosts)
}

// setSurvival sets copies and on_host_loss where the source has none. Only container images get them without Options.Copies.
func (p *Plan) setSurvival(c *Change) {
	p.chooseSurvival(c)
	c.record.DeferredCopies = p.settleCopies(c)
}

// settleCopies lowers the copies of a VM for a live share, or raises them again. It returns the number that remains
// deferred, or 0. Without that number, later deploys would take the lower one for the user's choice.
func (p *Plan) settleCopies(c *Change) (deferred uint32) {
	spec := c.Spec
	if c.group.Spec.Copies != 0 {
		return 0
	}

	deferred = deferredCopiesOf(c.Before)
	for _, former := range c.group.formerVMs() {
		deferred = max(deferred, deferredCopiesOf(former.Before))
	}

	present := max(c.Before.GetSpec().GetCopies(), c.Before.GetEffectiveSpec().GetCopies())
	hasLiveShare := slices.ContainsFunc(flatten(spec).Shares, func(share *blixardv1.Share) bool { return share.User != "" })
	if hasLiveShare && present > 1 {
		deferred = max(deferred, present)
		spec.Copies = 1
	}
	if deferred == 0 {
		return 0
	}

	deferred = cmp.Or(p.Options.CopyCount, deferred)
	if p.whyBound(c) == "" && spec.OnHostLoss != replace {
		spec.Copies = max(spec.Copies, min(deferred, uint32(p.countHosts(spec.Require))))
	}
	if spec.Copies >= deferred {
		return 0
	}
	return deferred
}

// deferredCopiesOf returns Record.DeferredCopies of a VM, which may be nil.
func deferredCopiesOf(vm *blixardv1.VM) uint32 { return RecordOf(vm.GetAnnotations()).DeferredCopies }

// chooseSurvival takes copies and on_host_loss from the flag, from the present VM, or from the defaults.
func (p *Plan) chooseSurvival(c *Change) {
	spec := c.Spec
	old := c.Before.GetSpec()
	if c.group.Spec.Copies == 0 {
		spec.Copies = p.copyCountOfVolumes(c.group.Spec)
	}
	if spec.Copies == 0 {
		spec.Copies = old.GetCopies() // as the cluster does
	}
	if p.whyBound(c) != "" || spec.OnHostLoss == replace {
		return
	}
	if spec.Copies == 0 && writesDisks(spec) {
		for _, former := range c.group.formerVMs() {
			spec.Copies = max(spec.Copies, former.Spec.Copies)
		}
	}

	// A VM with data survives through copies.
	wantedCopyCount := p.Options.CopyCount
	survivesByDefault := RunsImages(spec) && spec.OnHostLoss == 0 && p.countHosts(nil) >= quorumMachines
	if writesDisks(spec) {
		if wantedCopyCount != 0 {
			spec.Copies = wantedCopyCount
		} else if survivesByDefault && spec.Copies == 0 {
			spec.Copies = max(defaultCopyCount, p.cluster.DefaultCopyCount)
		}
		return
	}

	// A VM without data is replaced.
	isDecided := spec.Copies != 0 || spec.OnHostLoss != 0
	if isDecided || spec.GetProcess() != nil {
		return
	}
	shouldSurvive := survivesByDefault || wantedCopyCount > 1 || old.GetOnHostLoss() == replace
	if !shouldSurvive {
		return
	}
	if !hasPersistentDisk(c.Before) {
		spec.OnHostLoss = replace
		return
	}

	// An earlier spec has made the writable layer persistent, so the service can survive only through copies.
	if RunsImages(spec) && c.copyCount() <= 1 {
		spec.Copies = cmp.Or(wantedCopyCount, max(defaultCopyCount, p.cluster.DefaultCopyCount))
	}
}

// hasPersistentDisk reports whether the cluster would refuse on_host_loss replace for a VM, which may be nil.
func hasPersistentDisk(vm *blixardv1.VM) bool {
	return slices.ContainsFunc(vm.GetStatus().GetDisks(), func(disk *blixardv1.VMDisk) bool { return !disk.Ephemeral })
}

// copyCountOfVolumes returns the largest number of copies that the project declares for a volume that a spec writes.
func (p *Plan) copyCountOfVolumes(spec *blixardv1.VMSpec) (copyCount uint32) {
	for _, mount := range flatten(spec).Volumes {
		if !mount.ReadOnly {
			volume := declared(p.Project.Volumes, mount.Volume)
			copyCount = max(copyCount, volume.Create.GetSpec().GetCopies())
		}
	}
	return copyCount
}

// whyBound returns why neither copies nor a new writable layer let a VM start on another host, or "". Such a VM
// gets neither by default.
func (p *Plan) whyBound(c *Change) string {
	spec := c.Spec
	config := c.Spec.GetFlake().GetConfig()
	shares := flatten(spec).Shares
	readOnly := find(flatten(spec).Volumes, func(m *blixardv1.VolumeMount) bool { return !writes(spec, m.Volume) })

	switch {
	case len(shares) > 0 && shares[0].User != "":
		return fmt.Sprintf("it shares %s live; 'blixard vm unshare %s' copies that into a volume", shares[0].Source, c.Name)
	case len(spec.Require) > 0 && p.countHosts(spec.Require) < 2:
		return "no other host has the labels that it requires"
	case spec.OnHostLoss == replace:
		return ""
	case len(shares) > 0:
		return "it uses " + shares[0].Source + " of its host"
	case len(config.GetOtherStorage()) > 0:
		return "it uses " + config.OtherStorage[0] + ", which can't have copies"
	case len(spec.Devices)+len(config.GetPciDevices()) > 0:
		return "it uses a device of its host"
	case readOnly != nil:
		return "it only reads the volume " + readOnly.Volume + ", and a reader does not move to a copy"
	}
	return ""
}

func (c *Change) copyCount() uint32 {
	return cmp.Or(c.Spec.Copies, c.Before.GetEffectiveSpec().GetCopies())
}

// noteSurvival puts the cluster's forecasts into words, with a note about each service that has one.
func (p *Plan) noteSurvival(forecasts []*blixardv1.HostLossForecast) {
	keepsQuorum := func(f *blixardv1.HostLossForecast) bool { return f.Reason != string(rehearse.NoQuorum) }
	if len(forecasts) > 0 && !slices.ContainsFunc(forecasts, keepsQuorum) {
		p.Notes = append(p.Notes, "No service would survive the loss of its host: "+whyNoQuorum(forecasts[0])+".")
		return
	}

	byVM := map[string]*blixardv1.HostLossForecast{}
	for _, forecast := range forecasts {
		byVM[forecast.Vm] = forecast
	}

	isLost := func(c *Change) bool { return byVM[c.Name].GetReason() != "" }

	// A service is described by a VM that would be lost, or else by its first one.
	for _, g := range p.Groups {
		lost := find(g.VMs, isLost)
		first := find(g.VMs, func(c *Change) bool { return byVM[c.Name] != nil })
		switch {
		case g.Spec == nil:
		case lost != nil:
			p.Notes = append(p.Notes, lost.Name+" would not survive the loss of its host: "+p.explainLoss(lost, byVM[lost.Name])+".")
		case first != nil:
			note := g.Name + " survives the loss of a host: " + explainSurvival(first, byVM[first.Name])
			if name := p.lostDependency(g, isLost); name != "" {
				note += "; but it needs " + name + ", and a start without that is 5 minutes late"
			}
			p.Notes = append(p.Notes, note+".")
		}
	}
}

// lostDependency returns a required dependency of a service, all of whose VMs would be lost with their hosts, or "".
func (p *Plan) lostDependency(g *Group, isLost func(*Change) bool) string {
	for _, dependency := range g.DependsOn {
		other := p.group(dependency.Service)
		if other == nil || dependency.Optional {
			continue
		}
		if vms := other.unit().VMs; len(vms) > 0 && len(reject(vms, isLost)) == 0 {
			return other.Name
		}
	}
	return ""
}

func whyNoQuorum(forecast *blixardv1.HostLossForecast) string {
	if len(forecast.AbsentNodes) == 0 {
		return "that needs three servers and two hosts"
	}
	return "the servers would have no quorum, because there is no response from " + strings.Join(forecast.AbsentNodes, ", ")
}

// explainLoss returns the reason of a forecast, with the remedy that a deploy has for it.
func (p *Plan) explainLoss(c *Change, forecast *blixardv1.HostLossForecast) string {
	switch rehearse.Reason(forecast.Reason) {
	case rehearse.NoQuorum:
		return whyNoQuorum(forecast)
	case rehearse.OneCopy:
		return cmp.Or(p.whyBound(c), "its disks have one copy; --copies 2 changes that")
	case rehearse.OnlyDirectory:
		return "its directory is only there; a VM that is created with on_host_loss: replace gives that up"
	}
	return cmp.Or(p.whyBound(c), forecast.Message)
}

func explainSurvival(c *Change, forecast *blixardv1.HostLossForecast) string {
	switch {
	case forecast.NewDisks && RunsImages(c.Spec):
		return "it starts elsewhere with a new writable layer"
	case forecast.NewDisks:
		return "it starts elsewhere with new disks"
	case c.copyCount() > 1:
		return fmt.Sprintf("its data have %d copies", c.copyCount())
	}
	return "it starts elsewhere"
}
