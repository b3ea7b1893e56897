package rollout

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	// quorumMachines is the number of machines from which a cluster continues without one of them.
	quorumMachines = 3
	// defaultCopyCount is the least number of copies that the disks of a container image or a NixOS VM get in such a cluster.
	defaultCopyCount = 2

	replace = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
)

// countHosts returns the number of hosts with some labels.
func (p *Plan) countHosts(labels map[string]string) int {
	hosts := filter(p.cluster.Nodes, func(n *blixardv1.Node) bool { return n.Status.GetHost() && !lacksLabels(n.Labels, labels) })
	return len(hosts)
}

// canFailOver reports whether the cluster has enough machines to run a VM elsewhere after the loss of its host. The
// third one may be a server without VMs, because only its vote is needed.
func (p *Plan) canFailOver() bool {
	hosts := p.countHosts(nil)
	if hosts >= quorumMachines {
		return true
	}

	servers := filter(p.cluster.Nodes, func(n *blixardv1.Node) bool { return n.Status.GetServer() })
	return hosts > 1 && len(servers) >= quorumMachines
}

// countSuitableHosts returns the number of hosts that have the labels of a VM and declare its paths as shared. If its own
// host does not declare them, the VM can run only there.
func (p *Plan) countSuitableHosts(c *Change) int {
	paths := vmspec.DataPaths(c.Spec, nil)
	lacksPath := func(n *blixardv1.Node) bool {
		return slices.ContainsFunc(paths, func(path string) bool { return !bootspec.Within(path, n.Status.GetSharedPaths()) })
	}
	if own := named(p.cluster.Nodes, c.Before.GetStatus().GetNode()); own != nil && lacksPath(own) {
		return 1
	}

	isSuitable := func(n *blixardv1.Node) bool {
		return n.Status.GetHost() && !lacksLabels(n.Labels, c.Spec.Require) && !lacksPath(n)
	}
	return len(filter(p.cluster.Nodes, isSuitable))
}

// setSurvival sets copies and on_host_loss where the source has none. Without Options.CopyCount, container
// images get both, and new NixOS VMs get copies.
func (p *Plan) setSurvival(c *Change) {
	p.chooseSurvival(c)
	c.record.DeferredCopies = p.settleCopies(c)
	p.notePreStartBesideCopies(c)
	c.recordInternalNetworks()
}

// settleCopies lowers the copies of a VM for a live share, or raises them again. It returns the number that remains
// deferred, or 0. Without that number, later deploys would take the lower one for the user's choice.
func (p *Plan) settleCopies(c *Change) (deferred uint32) {
	spec := c.Spec
	// The cluster refuses the copies that a user asks for, if the VM can't have them.
	if c.group.Spec.Copies != 0 || (p.Options.CopyCount > 1 && keepsData(spec)) {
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
	if !p.isBound(c) && spec.OnHostLoss != replace {
		spec.Copies = max(spec.Copies, min(deferred, uint32(p.countSuitableHosts(c))))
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

	// A VM with data gets the number of the flag, even if the cluster then refuses it. Otherwise the deploy would succeed without copies.
	wantedCopyCount := p.Options.CopyCount
	followsFlag := (wantedCopyCount > 1 && keepsData(spec)) || (wantedCopyCount == 1 && writesDisks(spec))
	if followsFlag {
		if spec.OnHostLoss != replace {
			spec.Copies = wantedCopyCount
		} else if wantedCopyCount > 1 {
			addOnce(&p.Notes, "%s gets no copies, because its on_host_loss is replace.", c.group.Name)
		}
		return
	}
	if p.isBound(c) || spec.OnHostLoss == replace {
		return
	}
	if spec.Copies == 0 && writesDisks(spec) {
		for _, former := range c.group.formerVMs() {
			spec.Copies = max(spec.Copies, former.Spec.Copies)
		}
	}

	// A VM with data survives through copies.
	standardCopyCount := min(max(defaultCopyCount, p.cluster.DefaultCopyCount), uint32(p.countSuitableHosts(c)))
	followsDefaults := spec.OnHostLoss == 0 && p.canFailOver()
	survivesByDefault := RunsImages(spec) && followsDefaults
	if writesDisks(spec) {
		switch {
		case !followsDefaults || spec.Copies != 0:
		case survivesByDefault:
			spec.Copies = standardCopyCount
		default:
			p.defaultNixOSCopies(c, standardCopyCount)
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
		spec.Copies = cmp.Or(wantedCopyCount, standardCopyCount)
	}
}

// withholdCopiesOfCompletedJob takes the default copies back if they are the only change of a VM that has done its work.
// Copies need a restart, so a deploy of the same source after a machine has joined would repeat that work.
func (p *Plan) withholdCopiesOfCompletedJob(c *Change) {
	vm := c.Before
	if !hasCompleted(vm) || c.Restarts() || c.IsContainer() || c.Spec.GetImage() == nil {
		return
	}

	requested := max(p.Options.CopyCount, c.group.Spec.Copies, p.copyCountOfVolumes(c.group.Spec), deferredCopiesOf(vm))
	getsDefaultCopies := requested == 0 && vm.Spec.Copies == 0 && c.Spec.Copies > 0
	if !getsDefaultCopies {
		return
	}

	without := proto.CloneOf(c.Spec)
	without.Copies = 0
	if vmspec.SameGeneration(vm.Spec, without) && !p.getsOtherImage(c) {
		c.Spec.Copies = 0
		addOnce(&p.Notes, "%s has finished, and copies would run it again, so it gets them with its next change.", c.group.Name)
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

// keepsData reports whether the guest of a spec writes data that outlast it, to a disk or to a path of its host.
func keepsData(spec *blixardv1.VMSpec) bool {
	return writesDisks(spec) || len(vmspec.WrittenPaths(spec)) > 0
}

// isBound reports whether neither copies nor a new writable layer let a VM start on another host. Such a VM gets
// neither by default.
func (p *Plan) isBound(c *Change) bool {
	spec := c.Spec
	needsCertainHosts := len(spec.Require) > 0 || len(vmspec.DataPaths(spec, nil)) > 0
	if needsCertainHosts && p.countSuitableHosts(c) < 2 {
		return true
	}

	// A reader does not move to a copy.
	isOnlyRead := func(m *blixardv1.VolumeMount) bool { return !writes(spec, m.Volume) }
	if len(spec.Devices) > 0 || slices.ContainsFunc(flatten(spec).Volumes, isOnlyRead) {
		return true
	}
	return len(vmspec.Ties(spec, nil, func(string) bool { return true })) > 0
}

func (c *Change) copyCount() uint32 {
	return cmp.Or(c.Spec.Copies, c.Before.GetEffectiveSpec().GetCopies())
}

// maxSeparateNotes is the number of services with the same forecast that get a note each.
const maxSeparateNotes = 3

// noteSurvival puts the cluster's forecasts into words. noteTies explains the services that are tied to their hosts.
func (p *Plan) noteSurvival(forecasts []*blixardv1.HostLossForecast) {
	keepsQuorum := func(f *blixardv1.HostLossForecast) bool { return f.Reason != string(rehearse.NoQuorum) }
	if len(forecasts) > 0 && !slices.ContainsFunc(forecasts, keepsQuorum) {
		p.Notes = append(p.Notes, "No service would survive the loss of its host: "+p.whyNoQuorum(forecasts[0])+".")
		return
	}

	byVM := map[string]*blixardv1.HostLossForecast{}
	for _, forecast := range forecasts {
		byVM[forecast.Vm] = forecast
	}

	// The cluster would start a VM with an internal network elsewhere, where nothing reaches it.
	isLost := func(c *Change) bool {
		return byVM[c.Name].GetReason() != "" || (byVM[c.Name] != nil && len(c.record.internalInterfaces(c.Spec)) > 0)
	}

	// A service is described by a VM that would be lost, or else by its first one.
	var tied, predicates []string
	names := map[string][]string{}
	add := func(name, predicate string) {
		addOnce(&predicates, "%s", predicate)
		names[predicate] = append(names[predicate], name)
	}
	for _, g := range p.Groups {
		lost := find(g.VMs, isLost)
		first := find(g.VMs, func(c *Change) bool { return byVM[c.Name] != nil })
		switch {
		case g.Spec == nil:
		case slices.ContainsFunc(g.VMs, (*Change).isRefused): // the forecast is that of the present VM
		case lost != nil && len(lost.Ties) > 0:
			tied = append(tied, g.Name)
		case lost != nil:
			add(lost.Name, "would not survive the loss of its host: "+p.explainLoss(lost, byVM[lost.Name]))
		case first != nil && slices.ContainsFunc(first.Ties, isInterface):
			add(g.Name, "may not survive the loss of its host: it would start on another one, whichever network that has")
		case first != nil:
			predicate := "survives the loss of a host: " + explainSurvival(first, byVM[first.Name]) + explainScratch(first.Spec)
			if needs := first.uncheckedNeeds(); len(needs) > 0 {
				predicate += "; but Blixard can't check that other hosts have " + listNames(needs)
			}
			if name := p.lostDependency(g, isLost); name != "" {
				predicate += "; but it needs " + name + ", and a start without that is 5 minutes late"
			}
			add(g.Name, predicate)
		}
	}

	for _, predicate := range predicates {
		p.noteEach(names[predicate], predicate)
	}
	switch {
	case len(tied) == 1:
		p.Notes = append(p.Notes, tied[0]+" would not survive the loss of its host.")
	case len(tied) > 1:
		p.Notes = append(p.Notes, listNames(tied)+" would not survive the loss of their hosts.")
	}
}

// uncheckedNeeds returns what the start of a VM requires of a host, although no fact of the hosts shows it. The forecast has
// asked the scheduler about all else.
func (c *Change) uncheckedNeeds() (needs []string) {
	if interfaces := vmspec.OwnInterfaces(c.Spec); len(interfaces) > 0 {
		needs = append(needs, "the network of "+strings.Join(interfaces, ", "))
	}

	flake := c.Spec.GetFlake()
	if flake != nil && flake.Config == nil {
		return append(needs, "what its prebuilt runner needs")
	}
	if c.group.NeedsHugePages {
		needs = append(needs, "enough huge pages")
	}
	for _, port := range flake.GetConfig().GetPorts() {
		if address, err := netip.ParseAddr(port.Address); err == nil && !address.IsUnspecified() && !address.IsLoopback() {
			addOnce(&needs, "the address %s", port.Address)
		}
	}

	// These prevent copies, but not on_host_loss replace: USB devices, and files that the runner does not create.
	for _, name := range flake.GetConfig().GetOtherStorage() {
		if !slices.Contains(flake.Config.PciDevices, name) {
			addOnce(&needs, "what the flake names as %s", name)
		}
	}
	return needs
}

func (c *Change) isRefused() bool { return c.Outcome.GetRefusal() != nil }

// noteEach adds a sentence about each of some services, or one about many.
func (p *Plan) noteEach(names []string, predicate string) {
	if len(names) > maxSeparateNotes {
		names = []string{"Each of " + listNames(names)}
	}
	for _, name := range names {
		p.Notes = append(p.Notes, name+" "+predicate+".")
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

func (p *Plan) whyNoQuorum(forecast *blixardv1.HostLossForecast) string {
	switch machines := len(p.cluster.Nodes); {
	case len(forecast.AbsentNodes) > 0:
		return "the servers would have no quorum, because there is no response from " + strings.Join(forecast.AbsentNodes, ", ")
	case machines < quorumMachines:
		return fmt.Sprintf("that needs three machines, and the cluster has %d", machines)
	}
	return "that needs three machines that vote, and two that run VMs; see 'blixard node list'"
}

func (p *Plan) explainLoss(c *Change, forecast *blixardv1.HostLossForecast) string {
	reason := rehearse.Reason(forecast.Reason)
	if reason == rehearse.NoQuorum {
		return p.whyNoQuorum(forecast)
	}

	// The forecast counts each copy of a new VM as in sync, so this one has got no host.
	if reason == rehearse.NoInSyncCopy && c.Before == nil {
		return "no other host can take its second copy now; check their free disk space with 'blixard node list -o wide'"
	}
	return forecast.Message
}

func explainSurvival(c *Change, forecast *blixardv1.HostLossForecast) string {
	switch {
	case forecast.NewDisks && RunsImages(c.Spec):
		return "it starts elsewhere, and loses any files outside its volumes"
	case forecast.NewDisks:
		return "it starts elsewhere, and its disks start empty"
	case c.copyCount() > 1:
		return fmt.Sprintf("it restarts elsewhere, because its data are on %d hosts", c.copyCount())
	}
	return "it starts elsewhere"
}
