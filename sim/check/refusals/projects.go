package refusals

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// projectOp has the refusals about projects. The checker "access" judges the rights of each user.
func (p *prediction) projectOp(op any) {
	p.domainRights(op)
	joins := func(present, wanted string) { p.must(text.ProjectIsFixed, present != "" && differs(wanted, present)) }

	switch op := op.(type) {
	case *logv1.UpdateVMOp:
		joins(p.VM(op.Name).GetProject(), p.cmd.Project)
	case *logv1.GrowVolumeOp:
		joins(p.Volume(op.Name).GetProject(), p.cmd.Project)
	case *logv1.PutSecretOp:
		joins(newest.Named[*logv1.Secret](p.Records, op.Name).GetProject(), p.cmd.Project)
	case *logv1.RestoreBackupOp:
		for _, volume := range op.Volumes {
			joins(p.Volume(volume.Name).GetProject(), volume.Project)
		}
		for _, vm := range op.Vms {
			joins(p.VM(vm.Name).GetProject(), vm.Project)
		}
	}
}

// longLeaseOp has the refusal of a lease that would delay the failover of other VMs.
func (p *prediction) longLeaseOp(op any) {
	if !p.isRestricted() {
		return
	}
	usualMs := p.Meta().Settings.LeaseMs
	isKilled := func(spec *blixardv1.VMSpec) bool {
		return spec.GetOnLeaseEnd() == blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
	}
	isLong := func(spec *blixardv1.VMSpec) bool {
		const killedMs = 15_000
		getsCautiousLease := spec.LeaseMs() == 0 && isKilled(spec) && usualMs < killedMs
		return spec.LeaseMs() > usualMs || getsCautiousLease
	}

	// Without its own lease, an instance that is killed gets the cautious one, whatever the next spec says.
	wasKilled := func(name string) bool {
		return isKilled(p.VM(name).GetSpec()) || slices.ContainsFunc(p.History(name), func(g *logv1.Generation) bool { return isKilled(g.Spec) })
	}

	switch op := op.(type) {
	case *logv1.CreateVMOp:
		p.must(text.LeaseNeedsAdmin, isLong(op.Spec))
	case *logv1.CloneSnapshotOp:
		p.must(text.LeaseNeedsAdmin, isLong(p.Snapshot(op.Name).GetSpec()))
	case *logv1.UpdateVMOp:
		p.must(text.LeaseNeedsAdmin, !op.Merge && isLong(op.Spec) && !isLong(p.VM(op.Name).GetSpec()) && !wasKilled(op.Name))
	}
}
