package gate

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A share with a user has the rights of that user on the VM's host. No role includes these rights, so
// even an admin must be that user to create, change or enter such a VM.

// ShareGranter lets this host serve a share with the rights of a local process, or returns why it can't.
// With validateOnly, the host records nothing.
type ShareGranter func(share *blixardv1.Share, user socket.Peer, validateOnly bool) error

// AdmitShares returns why the caller's command must not use the shares of users. Otherwise it grants them, unless validateOnly is set.
// A command that creates a VM is changed, so that the VM is tied to this host.
func (s *Submitter) AdmitShares(ctx context.Context, cmd *logv1.Command, validateOnly bool) error {
	vm, specs, err := s.affectedSpecs(ctx, cmd)
	if err != nil {
		return err
	}
	shares := sharesOfUsers(specs)
	if len(shares) == 0 {
		return nil
	}

	if err := Require(ctx, access.ReachHost); err != nil {
		return err
	}
	// Otherwise an admin could read the files of another user through a guest.
	caller := CallerOf(ctx)
	for _, share := range shares {
		if !caller.isLocalUser(share.User) {
			return refuseShare(share)
		}
	}

	// A user id means another person on another host.
	newSpec := specs[0]
	if newSpec.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE {
		return apierr.Invalid("spec.on_host_loss", "a VM with the share of a user can't start on another host", "use wait")
	}
	if create := cmd.GetCreateVm(); create != nil {
		create.ShareNodeId = s.store.Identity().ID
	} else if err := s.checkStaysHere(ctx, vm); err != nil {
		return err
	}

	for _, share := range shares {
		if err := s.grant(share, caller.Peer, validateOnly); err != nil {
			return apierr.FailedPrecondition(err.Error(), "")
		}
	}
	return nil
}

// affectedSpecs returns the spec that a command gives a VM, and then those that the VM may still run with. vm is nil
// for a new VM. The first spec is nil for a rollback to a generation that the VM does not have.
func (s *Submitter) affectedSpecs(ctx context.Context, cmd *logv1.Command) (vm *logv1.VM, specs []*blixardv1.VMSpec, err error) {
	var name string
	var newSpec *blixardv1.VMSpec
	switch op := cmd.Op.(type) {
	case *logv1.Command_CreateVm:
		return nil, []*blixardv1.VMSpec{op.CreateVm.GetSpec()}, nil
	case *logv1.Command_UpdateVm:
		name = op.UpdateVm.GetName()
		newSpec = op.UpdateVm.GetSpec()
	case *logv1.Command_RollbackVm:
		name = op.RollbackVm.GetName()
	default: // the spec of a snapshot has no shares
		return nil, nil, nil
	}

	// A missing VM is left to Apply, which also has the earlier answer to a repeated request.
	one, err := s.store.VM(ctx, name, linearizableRead)
	switch apierr.Code(err) {
	case logv1.ErrorCode_ERROR_CODE_NOT_FOUND, logv1.ErrorCode_ERROR_CODE_INVALID:
		return nil, []*blixardv1.VMSpec{newSpec}, nil
	}
	if err != nil {
		return nil, nil, err
	}

	if rollback := cmd.GetRollbackVm(); rollback != nil {
		newSpec = access.RollbackSpec(one.History, rollback.SpecGeneration)
	}
	running, _ := RunningSpecs(one)
	return one.VM, append([]*blixardv1.VMSpec{newSpec}, running...), nil
}

// checkStaysHere returns why the VM of an update could run on another host. vm is nil if it is missing, and may then
// be created on any host before the update applies.
func (s *Submitter) checkStaysHere(ctx context.Context, vm *logv1.VM) error {
	self := s.store.Identity().ID
	if cmp.Or(vm.GetPlacement().GetNodeId(), vm.GetShareNodeId()) == self {
		return nil
	}

	// The VM is not placed here yet, so the scheduler must have no other choice.
	view, err := s.store.State(ctx, linearizableRead)
	if err != nil {
		return err
	}
	for node := range view.Nodes {
		if node.Id != self {
			return apierr.FailedPrecondition("the VM is not on this machine, which has the shared files",
				fmt.Sprintf("run 'blixard vm migrate %s --to %s' first", advice.Word(cmp.Or(vm.GetName(), "NAME")), view.Node(self).GetName()))
		}
	}
	return nil
}

// RunningSpecs returns the specs of a VM since the one that it was started with. complete is false if the history may lack any of them.
func RunningSpecs(one *cluster.VMDetails) (specs []*blixardv1.VMSpec, complete bool) {
	running := one.VM.GetStatus().GetSpecGeneration()
	hasRunningSpec := running == 0 || running == one.VM.SpecGeneration
	for _, earlier := range one.History {
		if earlier.SpecGeneration >= running {
			specs = append(specs, earlier.Spec)
		}
		if earlier.SpecGeneration == running {
			hasRunningSpec = true
		}
	}
	specs = append(specs, one.VM.Spec)

	// The history keeps the running and the last built generation beyond its limit, and may have dropped those after them.
	beyondLimit := one.History[:max(0, len(one.History)-record.CurrentLimits().Generations)]
	hasGap := slices.ContainsFunc(beyondLimit, func(earlier *logv1.Generation) bool { return earlier.SpecGeneration == running })
	return specs, hasRunningSpec && !hasGap
}

// RequireEntry returns why the caller may not enter a VM. self is the id of this node.
func RequireEntry(ctx context.Context, one *cluster.VMDetails, self uint64) error {
	// A guest keeps the access of the spec that it was started with, so an update must not open it to editors.
	// A spec that the history lacks may have reached the host too.
	specs, complete := RunningSpecs(one)
	mayReachHost := !complete || slices.ContainsFunc(specs, vmspec.HasHostAccess)
	if !mayReachHost {
		return nil
	}
	if err := Require(ctx, access.ReachHost); err != nil {
		return err
	}

	// A user id counts only on the VM's own host. Root can read the files there anyway.
	caller := CallerOf(ctx)
	isAtHost := one.Node.GetId() == self
	for _, share := range sharesOfUsers(specs) {
		hasUsersRights := caller.isLocalUser(share.User) || caller.isLocalUser(rootUID)
		if !isAtHost || !hasUsersRights {
			return refuseShare(share)
		}
	}
	return nil
}

const rootUID = "0"

// sharesOfUsers returns the shares in specs that have the rights of a user. A spec may be nil.
func sharesOfUsers(specs []*blixardv1.VMSpec) (list []*blixardv1.Share) {
	for _, spec := range specs {
		list = append(list, spec.AttachedShares()...)
		for _, container := range bootspec.PodContainers(spec) {
			list = append(list, container.GetShares()...)
		}
	}
	return slices.DeleteFunc(list, func(share *blixardv1.Share) bool { return share.GetUser() == "" })
}

func refuseShare(share *blixardv1.Share) error {
	return apierr.PermissionDenied(fmt.Sprintf("the share of %s has the rights of the user %s of its host", share.Source, share.User),
		"repeat the command on that host as that user, without --server; other users can only start, stop and delete such a VM")
}
