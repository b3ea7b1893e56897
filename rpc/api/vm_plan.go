package api

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

// maxPlannedChanges limits the work of one PlanVMs.
const maxPlannedChanges = 4096

func (s vmService) PlanVMs(ctx context.Context, req *blixardv1.PlanVMsRequest) (*blixardv1.PlanVMsResponse, error) {
	if len(req.Changes) > maxPlannedChanges {
		return nil, apierr.Invalid("changes", fmt.Sprintf("the plan has %d changes", len(req.Changes)),
			fmt.Sprintf("plan at most %d at once", maxPlannedChanges))
	}
	if count := max(len(req.Group), len(req.Fixed)); count > maxPlannedChanges {
		return nil, apierr.Invalid("group", fmt.Sprintf("the group has %d VMs", count), fmt.Sprintf("name at most %d", maxPlannedChanges))
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	rehearsal := rehearse.New(view)
	caller := gate.CallerOf(ctx)
	out := &blixardv1.PlanVMsResponse{}
	for _, change := range req.Changes {
		cmd, err := s.admittedCommand(ctx, change)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}

		// A mistake in one change is its outcome. Any other error ends the whole plan.
		if apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_INVALID || apierr.IsDenial(err) {
			refusal, _ := apierr.Refused(err)
			out.Outcomes = append(out.Outcomes, refusedOutcome(refusal))
			continue
		}
		if err != nil {
			return nil, err
		}

		cmd.Principal = caller.Name
		cmd.Credential = caller.Credential
		if req.BeforeUpload {
			rehearsal.AssumeImages(cmp.Or(cmd.GetCreateVm().GetSpec(), cmd.GetUpdateVm().GetSpec()))
		}
		out.Outcomes = append(out.Outcomes, convertOutcome(view, cmd, rehearsal.Try(cmd)))
	}

	out.Moves, out.HostLosses = resource.ForecastGroup(rehearsal, req)
	refused := refusedSpecs(req.Changes, out.Outcomes)
	for _, name := range req.Group {
		out.Ties = append(out.Ties, rehearsal.Ties(name, refused[name])...)
	}
	return out, nil
}

// refusedSpecs returns, by the name of the VM, the whole specs that were refused.
func refusedSpecs(changes []*blixardv1.VMChange, outcomes []*blixardv1.VMOutcome) map[string]*blixardv1.VMSpec {
	specs := map[string]*blixardv1.VMSpec{}
	for i, change := range changes {
		if outcomes[i].Refusal == nil {
			continue
		}
		if create := change.GetCreate(); create != nil {
			specs[create.Name] = create.Spec
		}
		if update := change.GetUpdate(); slices.Contains(update.GetUpdateMask(), "spec") {
			specs[update.Name] = update.Spec
		}
	}
	return specs
}

// convertOutcome converts the result of a rehearsed command. view is the state before the plan.
func convertOutcome(view *cluster.State, cmd *logv1.Command, result rehearse.Outcome) *blixardv1.VMOutcome {
	if result.Refusal != nil {
		return refusedOutcome(result.Refusal)
	}

	outcome := &blixardv1.VMOutcome{Node: result.Node, NoHostReason: result.NoHost, BlockedByCopies: result.HostLacksDiskFiles}
	if put := cmd.GetPutSecret(); put != nil {
		old := view.Secret(put.Name)
		outcome.Unchanged = old != nil && bytes.Equal(old.Encrypted, put.Encrypted)
	}
	return outcome
}

func refusedOutcome(refusal *logv1.Error) *blixardv1.VMOutcome {
	return &blixardv1.VMOutcome{Refusal: apierr.PublicDetail(refusal), BlockedByCopies: isAboutCopies(refusal)}
}

// isAboutCopies reports whether the copies of a VM are a reason for a refusal.
func isAboutCopies(refusal *logv1.Error) bool {
	if refusal.GetField() == "spec.copies" || refusal.GetReason() == text.CopiesUnsupported.Name {
		return true
	}
	return slices.ContainsFunc(refusal.GetArgs(), text.HostHasNoDiskFiles.IsIn)
}

// admittedCommand is plannedCommand, and also checks that the caller may use the shares of the change.
func (s vmService) admittedCommand(ctx context.Context, change *blixardv1.VMChange) (*logv1.Command, error) {
	cmd, err := s.plannedCommand(ctx, change)
	if err != nil {
		return nil, err
	}

	const validateOnly = true
	if err := s.changes.AdmitShares(ctx, cmd, validateOnly); err != nil {
		return nil, err
	}
	return cmd, nil
}

// plannedCommand returns the command that the call of a change would submit.
func (s vmService) plannedCommand(ctx context.Context, change *blixardv1.VMChange) (*logv1.Command, error) {
	switch req := change.GetRequest().(type) {
	case *blixardv1.VMChange_Create:
		cmd, err := s.createCommand(ctx, req.Create)
		if err != nil {
			return nil, err
		}
		cmd.GetCreateVm().ValidateOnly = false
		cmd.GetCreateVm().BeforeUpload = false
		return cmd, nil
	case *blixardv1.VMChange_Update:
		const validateOnly = false // later changes of the plan must see this one
		cmd, err := s.updateCommand(ctx, req.Update, validateOnly)
		if err != nil {
			return nil, err
		}
		cmd.IfUid = req.Update.Uid
		cmd.IfRevision = req.Update.Revision
		return cmd, nil
	case *blixardv1.VMChange_Delete:
		op := &logv1.DeleteVMOp{Name: req.Delete.Name, Volumes: req.Delete.DeleteVolumes, KeepDisks: req.Delete.KeepDisks}
		return &logv1.Command{IfUid: req.Delete.Uid, IfRevision: req.Delete.Revision, Op: &logv1.Command_DeleteVm{DeleteVm: op}}, nil
	case *blixardv1.VMChange_CreateVolume:
		return createVolumeCommand(req.CreateVolume)
	case *blixardv1.VMChange_CreateNetwork:
		return createNetworkCommand(req.CreateNetwork)
	case *blixardv1.VMChange_CreateSecret:
		return createSecretCommand(ctx, s.keys, req.CreateSecret)
	}
	return nil, apierr.Invalid("changes", "a change is empty", "set create or update")
}
