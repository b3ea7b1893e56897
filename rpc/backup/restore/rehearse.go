package restore

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// rehearse applies the commands of a plan to a fork of the state, and returns the first refusal. Each group is started
// there before the next one gets its host, so that the data don't gather on a host that can't run all their VMs.
func (p *plan) rehearse() error {
	if err := checkMayStop(onlyRunning(p.vmsToStop(p.state))); err != nil {
		return err
	}

	if err := p.checkHostsConfirm(); err != nil {
		return err
	}

	fork := p.state.Fork()
	fork.AssumeDisplaced(p.retired, p.deleted)
	to, err := targetOfFork(fork)
	if err != nil {
		return err
	}
	for _, image := range p.images {
		if _, err := to.submit(&logv1.Command{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: announcement(image, p.server)}}); err != nil {
			return err
		}
	}
	if err := p.nameImages(to, fork); err != nil {
		return err
	}
	if err := p.createNeeds(to); err != nil {
		return err
	}

	p.groups = p.split()
	for _, part := range p.groups {
		if err := p.rehearseGroup(part, fork, to); err != nil {
			return err
		}
	}

	// The real restore stages all volumes before the first old one releases its space.
	onlyStaged, err := targetOfFork(p.state.Fork())
	if err != nil {
		return err
	}
	if err := p.stageAll(onlyStaged); err != nil {
		return p.withKeptVolumes(err)
	}
	p.noteKeptVolumes()
	return nil
}

// checkHostsConfirm refuses to displace a VM whose host could not confirm that.
func (p *plan) checkHostsConfirm() error {
	for _, vm := range slices.Concat(p.deleted, p.retired) {
		if host := p.state.Node(vm.Placement.GetNodeId()); host != nil && !record.Responds(host) {
			return apierr.FailedPrecondition("the restore must stop "+vm.Name+", but its host "+host.Name+" does not respond",
				"if that host is gone, run 'blixard node remove "+host.Name+" --lost'; or restore beside the original with --name")
		}
	}
	return nil
}

// checkMayStop refuses to stop a VM that would be deleted then, or would repeat its work.
func checkMayStop(vms []*logv1.VM) error {
	for _, vm := range vms {
		if vm.Spec.DeleteAfterEnd {
			return apierr.FailedPrecondition("the restore must stop the VM "+vm.Name+", which --rm would then delete",
				"run 'blixard stop "+vm.Name+"' first, or restore beside it under another name")
		}
		if vm.Spec.OneOff {
			return apierr.FailedPrecondition("the restore must stop the one-off "+vm.Name+", which would then run again",
				"let it end or run 'blixard stop "+vm.Name+"' first, or restore beside it under another name")
		}
	}
	return nil
}

// targetOfFork returns a target with a new session, whose commands change only a fork.
func targetOfFork(fork *cluster.State) (target, error) {
	to := target{
		submit: func(cmd *logv1.Command) (*logv1.Response, error) { return applyToFork(fork, cmd) },
		seal:   func(string, []byte) ([]byte, error) { return []byte("no host reads this value"), nil },
	}

	resp, err := to.submit(&logv1.Command{Op: &logv1.Command_SessionOp{SessionOp: &logv1.SessionOp{}}})
	to.session = resp.GetSession().GetId()
	return to, err
}

func applyToFork(fork *cluster.State, cmd *logv1.Command) (*logv1.Response, error) {
	resp := fork.Apply(fork.Revision()+1, fork.Meta().GetAppliedTerm(), cmd)
	return resp, apierr.From(resp.Error)
}

// stageAll stages the volumes of each group on the host that the rehearsal has chosen.
func (p *plan) stageAll(to target) error {
	for _, part := range p.groups {
		volumes := part.allVolumes()
		if len(volumes) == 0 {
			continue
		}
		if err := part.stage(to, volumes[0].host, nil); err != nil {
			return err
		}
	}
	return nil
}

// rehearseGroup restores and starts a group in a fork.
func (p *plan) rehearseGroup(g *group, fork *cluster.State, to target) error {
	if err := p.chooseHost(g, fork, to); err != nil {
		return err
	}

	running := g.runningVMs(fork)
	for _, op := range g.operations() {
		fork.AssumeReadyFor(op, to.session)
		if _, err := to.submit(p.restoreCommand(op, to.session)); err != nil {
			return err
		}
	}

	// The data are worth restoring even if their VM can't start, for example because another VM has taken its port.
	for _, name := range g.namesToStart(running) {
		why := tryStart(name, fork, to)
		if why != "" && p.req.Isolated {
			return apierr.FailedPrecondition("the check can't start "+name+": "+why, "stop other VMs, or add a host")
		}
		if why != "" {
			p.note("%s will not start yet: %s.", name, why)
		}
	}

	for _, vm := range g.vms {
		p.chooseSystemHost(vm, fork)
	}
	return nil
}

// tryStart starts a VM in a fork, and returns why it is refused or gets no host, or "".
func tryStart(name string, fork *cluster.State, to target) string {
	if _, err := to.submit(startCommand(name)); err != nil {
		return detailOf(err).Message
	}
	if vm := fork.VM(name); record.NeedsHost(vm) {
		return rehearse.WhyNoHost(fork, vm)
	}
	return ""
}

// chooseHost stages the volumes of a group in a fork, and records the host that they get there.
func (p *plan) chooseHost(g *group, fork *cluster.State, to target) error {
	volumes := g.allVolumes()
	if len(volumes) == 0 {
		return nil
	}

	tied := g.tiedHost(fork)
	if host := fork.NodeByName(tied); host.GetLost() && host.Host != nil {
		return errHostNotReleased(host)
	}
	if tied != "" && p.req.Node != "" && tied != p.req.Node {
		p.note("Some data go to %s and not to %s, because their VM or its other data are there.", tied, p.req.Node)
	}

	var beside *blixardv1.VMSpec
	if len(g.vms) > 0 {
		beside = g.vms[0].op.Generation.Spec
	} else if users := g.affectedVMs(fork); len(users) > 0 {
		beside = users[0].Spec
	}

	preferred := cmp.Or(g.hostWithKeptVolume(fork), p.hostOfDeletedHolder(g))
	if err := g.stageOnBestHost(to, cmp.Or(tied, p.req.Node), preferred, beside); err != nil {
		return p.withKeptVolumes(err)
	}

	host := fork.VolumeByUID(volumes[0].op.StagedUid).Node
	for _, volume := range volumes {
		volume.host = host
	}
	for _, vm := range g.vms {
		vm.host = host
	}
	return nil
}

// stageOnBestHost stages the volumes of a group on the wanted host, or else on the preferred one, or on any. Both may be "".
func (g *group) stageOnBestHost(to target, wanted, preferred string, beside *blixardv1.VMSpec) error {
	if wanted == "" && preferred != "" && g.stage(to, preferred, nil) == nil {
		return nil
	}

	// A host that can run the VM now is preferred, but space is enough.
	if g.stage(to, wanted, beside) == nil {
		return nil
	}
	return g.stage(to, wanted, nil)
}

// errHostNotReleased returns the refusal for a host that was removed as lost. Its VMs and volumes stay there until a fence.
func errHostNotReleased(host *logv1.Node) error {
	if host.Host.Off {
		return apierr.FailedPrecondition("the machine of "+host.Name+" is confirmed as off, but its VMs are not released yet",
			"run the restore again in a few seconds")
	}
	return apierr.FailedPrecondition("the restore replaces data on "+host.Name+", which was removed as lost, but may still run its VMs",
		"if its machine is off, run 'blixard node confirm-off "+host.Name+"', and then the restore again; or restore beside the original under another name")
}

// tiedHost returns the host that has a VM of a group, or data that such a VM keeps. The result is "" if any host will do.
func (g *group) tiedHost(state *cluster.State) string {
	var used []*logv1.ClusterVolume
	for _, vm := range g.affectedVMs(state) {
		if vm.Placement != nil {
			return vm.Placement.Node
		}
		if host := state.Node(vm.ShareNodeId); record.IsTiedByShare(vm) && host != nil {
			return host.Name
		}
		used = append(used, state.HeldVolumes(vm)...)
	}
	for _, vm := range g.vms {
		if vm.shareHost != "" {
			return vm.shareHost
		}
		for _, mount := range vm.op.Generation.Spec.Volumes {
			used = append(used, state.Volume(mount.Volume))
		}
	}

	for _, volume := range used {
		if cluster.TiesToHost(volume) && !g.replaces(volume) {
			return volume.Node
		}
	}
	return ""
}

// replaces reports whether a volume of the state is replaced by one of a group.
func (g *group) replaces(volume *logv1.ClusterVolume) bool {
	for _, vm := range g.vms {
		for _, disk := range vm.disks {
			if vm.present != nil && vmspec.OwnVolumeName(vm.present, disk.op.Name) == volume.Name {
				return true
			}
		}
	}
	return slices.ContainsFunc(g.volumes, func(v *plannedVolume) bool { return v.op.ReplacesUid == volume.Uid })
}
