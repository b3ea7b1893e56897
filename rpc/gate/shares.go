package gate

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/socket"
)

// A share with a user has the rights of that user on the VM's host. No role includes these rights, so
// even an admin must be that user to create, change or enter such a VM.

// ShareGranter lets this host serve a share with the rights of a local process, or returns why it can't.
// With validateOnly, the host records nothing.
type ShareGranter func(share *blixardv1.Share, user socket.Peer, validateOnly bool) error

// AdmitShares returns why the caller's command must not use the shares of users. Otherwise it grants them, unless validateOnly is set.
func (s *Submitter) AdmitShares(ctx context.Context, cmd *logv1.Command, validateOnly bool) error {
	vm, specs, err := s.affectedSpecs(ctx, cmd)
	shares := sharesOfUsers(specs)
	if err != nil || len(shares) == 0 {
		return err
	}
	if err := Require(ctx, access.ReachHost); err != nil {
		return err
	}
	caller := CallerOf(ctx)
	for _, share := range shares {
		if !caller.isLocalUser(share.User) {
			return refuseShare(share)
		}
	}
	if err := s.checkStaysHere(ctx, vm, specs[0]); err != nil {
		return err
	}
	for _, share := range shares {
		if err := s.grant(share, caller.Peer, validateOnly); err != nil {
			return apierr.FailedPrecondition(err.Error(), "")
		}
	}
	return nil
}

// affectedSpecs returns the spec that a command gives a VM, and then those that the VM may still run with. vm is nil for a new VM.
func (s *Submitter) affectedSpecs(ctx context.Context, cmd *logv1.Command) (vm *logv1.VM, specs []*blixardv1.VMSpec, err error) {
	var name string
	switch op := cmd.Op.(type) {
	case *logv1.Command_CreateVm:
		return nil, []*blixardv1.VMSpec{op.CreateVm.GetSpec()}, nil
	case *logv1.Command_UpdateVm:
		name = op.UpdateVm.GetName()
		specs = []*blixardv1.VMSpec{op.UpdateVm.GetSpec()}
	case *logv1.Command_RollbackVm:
		name = op.RollbackVm.GetName()
		specs = []*blixardv1.VMSpec{nil}
	default: // the spec of a snapshot has no shares
		return nil, nil, nil
	}
	one, err := s.store.VM(ctx, name, false)
	if code := apierr.Code(err); code == logv1.ErrorCode_ERROR_CODE_NOT_FOUND || code == logv1.ErrorCode_ERROR_CODE_INVALID {
		return nil, specs, nil // Apply answers, also a repeated request
	} else if err != nil {
		return nil, nil, err
	}
	for _, g := range one.History {
		if op := cmd.GetRollbackVm(); op != nil && (op.SpecGeneration == 0 || op.SpecGeneration == g.SpecGeneration) {
			specs[0] = g.Spec
		}
	}
	running, _ := RunningSpecs(one)
	return one.VM, append(specs, running...), nil
}

// checkStaysHere returns why a VM, which may be nil, could run on another host. A user id means another person there.
func (s *Submitter) checkStaysHere(ctx context.Context, vm *logv1.VM, spec *blixardv1.VMSpec) error {
	if spec.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE {
		return apierr.Invalid("spec.on_host_loss", "a VM with the share of a user can't start on another host", "use wait")
	}
	if vm.GetPlacement().GetNodeId() == s.store.Identity().ID {
		return nil
	}
	view, err := s.store.State(ctx, false)
	if err != nil {
		return err
	}
	view.Nodes(func(n *logv1.Node) bool {
		if n.Id != s.store.Identity().ID {
			err = apierr.FailedPrecondition("the share of a user requires a cluster of only this machine", "copy the files into a volume")
		}
		return err == nil
	})
	return err
}

// RunningSpecs returns the specs of a VM since the one that it was started with. complete is false if the history may lack any of them.
func RunningSpecs(one *cluster.One) (specs []*blixardv1.VMSpec, complete bool) {
	running := one.VM.GetStatus().GetSpecGeneration()
	complete = running == 0 || running == one.VM.SpecGeneration
	for _, g := range one.History {
		if g.SpecGeneration >= running {
			specs = append(specs, g.Spec)
		}
		complete = complete || g.SpecGeneration == running
	}
	hasGap := len(one.History) > record.CurrentLimits().Generations && running == one.History[0].SpecGeneration
	return append(specs, one.VM.Spec), complete && !hasGap
}

// RequireEntry returns why the caller may not enter a VM. self is the id of this node.
func RequireEntry(ctx context.Context, one *cluster.One, self uint64) error {
	specs, complete := RunningSpecs(one)
	if complete && !slices.ContainsFunc(specs, vmspec.ReachesHost) {
		return nil
	}
	if err := Require(ctx, access.ReachHost); err != nil {
		return err
	}
	caller := CallerOf(ctx)
	for _, share := range sharesOfUsers(specs) {
		if one.Node.GetId() != self || !caller.isLocalUser(share.User) && !caller.isLocalUser("0") {
			return refuseShare(share)
		}
	}
	return nil
}

func (c Caller) isLocalUser(id string) bool {
	return c.Local && strconv.FormatUint(uint64(c.Peer.UID), 10) == id
}

func sharesOfUsers(specs []*blixardv1.VMSpec) (list []*blixardv1.Share) {
	for _, spec := range specs {
		for _, share := range spec.AttachedShares() {
			if share.GetUser() != "" {
				list = append(list, share)
			}
		}
	}
	return list
}

func refuseShare(share *blixardv1.Share) error {
	return apierr.PermissionDenied(fmt.Sprintf("the share of %s has the rights of the user %s of its host", share.Source, share.User),
		"repeat the command on that host as that user, without --server; other users can only start, stop and delete such a VM")
}
