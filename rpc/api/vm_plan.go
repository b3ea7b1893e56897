package api

import (
	"bytes"
	"cmp"
	"context"
	"fmt"

	"github.com/blixard/blixard/core/rehearse"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
)

// maxPlannedChanges limits the work of one PlanVMs.
const maxPlannedChanges = 4096

func (s vmService) PlanVMs(ctx context.Context, req *blixardv1.PlanVMsRequest) (*blixardv1.PlanVMsResponse, error) {
	if len(req.Changes) > maxPlannedChanges {
		return nil, apierr.Invalid("changes", fmt.Sprintf("the plan has %d changes", len(req.Changes)),
			fmt.Sprintf("plan at most %d at once", maxPlannedChanges))
	}
	view, err := s.store.State(ctx, false)
	if err != nil {
		return nil, err
	}
	rehearsal := rehearse.New(view)
	caller := gate.CallerOf(ctx)
	out := &blixardv1.PlanVMsResponse{}
	for _, change := range req.Changes {
		var o rehearse.Outcome
		cmd, err := s.plannedCommand(ctx, change)
		if err == nil {
			err = s.changes.AdmitShares(ctx, cmd, true)
		}
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case err == nil:
			cmd.Principal = caller.Name
			cmd.Credential = caller.Credential
			if req.BeforeUpload {
				rehearsal.AssumeImages(cmp.Or(cmd.GetCreateVm().GetSpec(), cmd.GetUpdateVm().GetSpec()))
			}
			o = rehearsal.Try(cmd)
		case apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_INVALID || apierr.IsDenial(err):
			o.Refusal, _ = apierr.Refused(err)
		default:
			return nil, err
		}
		outcome := &blixardv1.VMOutcome{Node: o.Node, NoHostReason: o.NoHost}
		if o.Refusal != nil {
			outcome.Refusal = apierr.PublicDetail(o.Refusal)
		} else if secret := change.GetCreateSecret(); secret != nil {
			old := view.Secret(secret.Name)
			outcome.Unchanged = old != nil && bytes.Equal(old.Encrypted, cmd.GetPutSecret().Encrypted)
		}
		out.Outcomes = append(out.Outcomes, outcome)
	}
	return out, nil
}

// plannedCommand returns the command that the call of a change would submit.
func (s vmService) plannedCommand(ctx context.Context, change *blixardv1.VMChange) (*logv1.Command, error) {
	switch req := change.GetRequest().(type) {
	case *blixardv1.VMChange_Create:
		cmd, err := s.createCommand(ctx, req.Create)
		if err == nil {
			cmd.GetCreateVm().ValidateOnly = false
			cmd.GetCreateVm().BeforeUpload = false
		}
		return cmd, err
	case *blixardv1.VMChange_Update:
		cmd, err := s.updateCommand(ctx, req.Update, false)
		if err == nil {
			cmd.IfUid = req.Update.Uid
			cmd.IfRevision = req.Update.Revision
		}
		return cmd, err
	case *blixardv1.VMChange_CreateVolume:
		return createVolumeCommand(req.CreateVolume)
	case *blixardv1.VMChange_CreateNetwork:
		return createNetworkCommand(req.CreateNetwork)
	case *blixardv1.VMChange_CreateSecret:
		return createSecretCommand(ctx, s.keys, req.CreateSecret)
	}
	return nil, apierr.Invalid("changes", "a change is empty", "set create or update")
}
