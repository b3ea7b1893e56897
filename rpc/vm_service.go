package rpc

import (
	"context"
	"fmt"
	"slices"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
)

// vmService is VMService of the public API.
type vmService struct{ *Server }

func (s vmService) CreateVM(ctx context.Context, req *blixardv1.CreateVMRequest) (*blixardv1.VM, error) {
	name := req.Name
	if name == "" && req.NamePrefix != "" {
		name = req.NamePrefix + "0123456789" // about as long as what is appended
	}
	spec, refusal := resource.SpecRecord(req.Spec, false)
	err := refusalError(refusal)
	if err == nil {
		err = vms(s).validateSpec(ctx, name, spec)
	}
	if err != nil {
		return toResponse[blixardv1.VM](nil, "", err)
	}
	var takeOver *logv1.TakeOver
	if t := req.TakeOver; t != nil {
		takeOver = &logv1.TakeOver{Node: t.Node, Directory: t.Directory}
	}
	return submitChange(ctx, s.Server, req, &logv1.Command{Tags: tagsOf(req.Labels, req.Annotations), Op: &logv1.Command_CreateVm{
		CreateVm: &logv1.CreateVMOp{Name: req.Name, NamePrefix: req.NamePrefix, Spec: spec, ValidateOnly: req.ValidateOnly, TakeOver: takeOver}}}, s.vmOf(ctx))
}

func (s vmService) GetVM(ctx context.Context, req *blixardv1.GetVMRequest) (*blixardv1.VM, error) {
	one, err := vms(s).findVM(ctx, req.Name, req.Stale)
	if err != nil {
		return toResponse[blixardv1.VM](nil, "", err)
	}
	return toResponse(resource.VM(one.VM, s.nodeNames(ctx)), "", nil)
}

func (s vmService) ListVMs(ctx context.Context, req *blixardv1.ListVMsRequest) (*blixardv1.ListVMsResponse, error) {
	p, err := listPage(ctx, s.Server, req, func(view *cluster.State, after string, add func(string, *blixardv1.VM) bool) {
		view.VMs(after, func(vm *logv1.VM) bool {
			if !matchesLabels(vm.GetTags().GetLabels(), req.Labels) || req.Node != "" && vm.GetPlacement().GetNode() != req.Node {
				return true
			}
			return add(vm.Name, resource.VM(view.Shown(vm), nameIn(view)))
		})
	})
	if err != nil {
		return toResponse[blixardv1.ListVMsResponse](nil, "", err)
	}
	return toResponse(&blixardv1.ListVMsResponse{Vms: p.items, NextPageToken: p.next, Revision: p.revision}, "", nil)
}

func nameIn(view *cluster.State) func(uint64) string {
	return func(id uint64) string { return view.Node(id).GetName() }
}

func (s vmService) UpdateVM(ctx context.Context, req *blixardv1.UpdateVMRequest) (*blixardv1.VM, error) {
	tags, fields, changesSpec, err := splitUpdate(req, req.Spec != nil)
	if err != nil {
		return toResponse[blixardv1.VM](nil, "", err)
	}
	if !changesSpec && !req.ValidateOnly {
		return s.changeVM(ctx, req, tagOnly(logv1.Kind_KIND_VM, req.Name, tags))
	}
	spec, fields, err := s.validateUpdate(ctx, req, fields)
	if err != nil {
		return toResponse[blixardv1.VM](nil, "", err)
	}
	return s.changeVM(ctx, req, &logv1.Command{Tags: tags, Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{
		Name: req.Name, Spec: spec, Merge: true, Fields: fields, ValidateOnly: req.ValidateOnly, Restart: req.Restart}}})
}

// validateUpdate converts the change of a spec, and rejects an invalid one early. The final check is
// in Apply, which merges the change with the newest spec.
func (s vmService) validateUpdate(ctx context.Context, m *blixardv1.UpdateVMRequest, fields []string) (*logv1.VMSpec, []string, error) {
	old := &logv1.VMSpec{}
	one, err := vms(s).findVM(ctx, m.Name, false)
	if detail, _ := apierr.Refused(err); err != nil && detail.GetCode() != logv1.ErrorCode_ERROR_CODE_NOT_FOUND {
		return nil, nil, err
	}
	exists := err == nil // otherwise the request may still have been executed before
	if exists {
		old = cluster.WrittenSpec(one.VM)
	}
	nixos := old.GetNixos() != nil
	for i, path := range fields {
		ok := false
		if fields[i], ok = resource.RecordPath(path, nixos); !ok {
			return nil, nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "update_mask", fmt.Sprintf("a spec has no field %.100q", path), "use names such as spec.vcpus or spec.boot.disks")
		}
	}
	if slices.Contains(fields, "nixos.networks") {
		fields = append(fields, "networks") // the interface with the ports
	}
	spec, refusal := resource.SpecRecord(m.Spec, nixos)
	if refusal != nil || !exists {
		return spec, fields, refusalError(refusal)
	}
	merged, _, refusal := vmspec.Merge(old, spec, fields)
	if refusal != nil {
		return nil, nil, refusalError(refusal)
	}
	return spec, fields, vms(s).validateSpec(ctx, m.Name, merged)
}

func (s vmService) DeleteVM(ctx context.Context, req *blixardv1.DeleteVMRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_DeleteVm{
		DeleteVm: &logv1.DeleteVMOp{Name: req.Name, Volumes: req.DeleteVolumes}}})
}

func (s vmService) StartVM(ctx context.Context, req *blixardv1.StartVMRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, powerCommand(&logv1.PowerOp{Name: req.Name, Run: true, NewDisks: req.NewDisks}))
}

func (s vmService) StopVM(ctx context.Context, req *blixardv1.StopVMRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, powerCommand(&logv1.PowerOp{Name: req.Name}))
}

func (s vmService) RestartVM(ctx context.Context, req *blixardv1.RestartVMRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, powerCommand(&logv1.PowerOp{Name: req.Name, Run: true, Restart: true}))
}

func powerCommand(op *logv1.PowerOp) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_Power{Power: op}}
}

func (s vmService) PauseVM(ctx context.Context, req *blixardv1.PauseVMRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, &logv1.Command{Session: req.Session, Op: &logv1.Command_Pause{Pause: &logv1.PauseOp{Name: req.Name, Paused: true}}})
}

func (s vmService) ResumeVM(ctx context.Context, req *blixardv1.ResumeVMRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_Pause{Pause: &logv1.PauseOp{Name: req.Name}}})
}

func (s vmService) RollbackVM(ctx context.Context, req *blixardv1.RollbackVMRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_RollbackVm{
		RollbackVm: &logv1.RollbackVMOp{Name: req.Name, SpecGeneration: req.Generation, Restart: req.Restart}}})
}

func (s vmService) BuildVM(ctx context.Context, req *blixardv1.BuildVMRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_BuildVm{
		BuildVm: &logv1.BuildVMOp{Name: req.Name, Refresh: req.Refresh, Prebuild: req.Prebuild, Restart: req.Restart}}})
}

func (s vmService) MigrateVM(ctx context.Context, req *blixardv1.MigrateVMRequest) (*blixardv1.VM, error) {
	timeout := req.GetTimeout().AsDuration().Milliseconds()
	if timeout < 0 || timeout > 86_400_000 {
		return toResponse[blixardv1.VM](nil, "", apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "timeout", "the value is out of range", "use 1 s to 24 h"))
	}
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{
		Name: req.Name, To: req.Node, Offline: req.Offline, TimeoutMs: uint32(timeout), ValidateOnly: req.ValidateOnly}}})
}

func (s vmService) CancelVMMigration(ctx context.Context, req *blixardv1.CancelVMMigrationRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_CancelMigration{
		CancelMigration: &logv1.CancelMigrationOp{Name: req.Name, Id: req.MigrationId}}})
}

func (s vmService) ListVMGenerations(ctx context.Context, req *blixardv1.ListVMGenerationsRequest) (*blixardv1.ListVMGenerationsResponse, error) {
	one, err := vms(s).findVM(ctx, req.Name, req.Stale)
	if err != nil {
		return toResponse[blixardv1.ListVMGenerationsResponse](nil, "", err)
	}
	return toResponse(&blixardv1.ListVMGenerationsResponse{Generations: resource.Generations(one.VM, one.History, s.nodeNames(ctx))}, "", nil)
}

func (s vmService) ExplainVM(ctx context.Context, req *blixardv1.ExplainVMRequest) (*blixardv1.ExplainVMResponse, error) {
	view, vm, err := findNamed(ctx, s.Server, req.Name, req.Stale, (*cluster.State).VM, text.VMNotFound)
	if err != nil {
		return toResponse[blixardv1.ExplainVMResponse](nil, "", err)
	}
	out, refusal := view.Explain(vm.Name)
	return toResponse(&blixardv1.ExplainVMResponse{Summary: out.GetSummary(), Verdicts: resource.Verdicts(out.GetVerdicts())}, "", refusalError(refusal))
}

func (s vmService) StreamVMLogs(ctx context.Context, req *blixardv1.StreamVMLogsRequest, stream *connect.ServerStream[blixardv1.StreamVMLogsResponse]) error {
	return apierr.Wire(vms(s).streamLogs(ctx, req, func(b []byte, position string) error {
		return stream.Send(&blixardv1.StreamVMLogsResponse{Data: b, Position: position})
	}), "")
}
