package rpc

import (
	"context"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// snapshotService is SnapshotService of the public API.
type snapshotService struct{ *Server }

func snapshotOf(resp *logv1.Response) *blixardv1.Snapshot {
	return resource.Snapshot(resp.GetSnapshot())
}

func (s snapshotService) CreateSnapshot(ctx context.Context, req *blixardv1.CreateSnapshotRequest) (*blixardv1.Snapshot, error) {
	err := refusalError(vmspec.ValidateName(req.Name))
	if err == nil {
		err = refusalError(vmspec.ValidateName(req.Vm))
	}
	if err != nil {
		return toResponse[blixardv1.Snapshot](nil, "", err)
	}
	return submitChange(ctx, s.Server, req, &logv1.Command{Session: req.Session, Tags: tagsOf(req.Labels, req.Annotations), Op: &logv1.Command_CreateSnapshot{
		CreateSnapshot: &logv1.CreateSnapshotOp{Name: req.Name, Vm: req.Vm}}}, snapshotOf)
}

func (s snapshotService) GetSnapshot(ctx context.Context, req *blixardv1.GetSnapshotRequest) (*blixardv1.Snapshot, error) {
	_, record, err := findNamed(ctx, s.Server, req.Name, req.Stale, (*cluster.State).Snapshot, text.SnapshotNotFound)
	if err != nil {
		return toResponse[blixardv1.Snapshot](nil, "", err)
	}
	return toResponse(resource.Snapshot(record), "", nil)
}

func (s snapshotService) ListSnapshots(ctx context.Context, req *blixardv1.ListSnapshotsRequest) (*blixardv1.ListSnapshotsResponse, error) {
	p, err := listPage(ctx, s.Server, req, func(view *cluster.State, after string, add func(string, *blixardv1.Snapshot) bool) {
		view.Snapshots(func(p *logv1.VMSnapshot) bool {
			return p.Name <= after || req.Vm != "" && p.Vm != req.Vm || !matchesLabels(p.GetTags().GetLabels(), req.Labels) || add(p.Name, resource.Snapshot(p))
		})
	})
	if err != nil {
		return toResponse[blixardv1.ListSnapshotsResponse](nil, "", err)
	}
	return toResponse(&blixardv1.ListSnapshotsResponse{Snapshots: p.items, NextPageToken: p.next, Revision: p.revision}, "", nil)
}

func (s snapshotService) UpdateSnapshot(ctx context.Context, req *blixardv1.UpdateSnapshotRequest) (*blixardv1.Snapshot, error) {
	cmd, err := tagCommand(logv1.Kind_KIND_SNAPSHOT, req)
	if err != nil {
		return toResponse[blixardv1.Snapshot](nil, "", err)
	}
	return submitChange(ctx, s.Server, req, cmd, snapshotOf)
}

func (s snapshotService) DeleteSnapshot(ctx context.Context, req *blixardv1.DeleteSnapshotRequest) (*blixardv1.Snapshot, error) {
	if err := refusalError(vmspec.ValidateName(req.Name)); err != nil {
		return toResponse[blixardv1.Snapshot](nil, "", err)
	}
	return submitChange(ctx, s.Server, req, &logv1.Command{Op: &logv1.Command_DeleteSnapshot{
		DeleteSnapshot: &logv1.DeleteSnapshotOp{Name: req.Name}}}, snapshotOf)
}

func (s snapshotService) RestoreSnapshot(ctx context.Context, req *blixardv1.RestoreSnapshotRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_RestoreSnapshot{
		RestoreSnapshot: &logv1.RestoreSnapshotOp{Name: req.Name}}})
}

func (s snapshotService) CloneSnapshot(ctx context.Context, req *blixardv1.CloneSnapshotRequest) (*blixardv1.VM, error) {
	if err := refusalError(vmspec.ValidateName(req.Vm)); err != nil {
		return toResponse[blixardv1.VM](nil, "", err)
	}
	return s.changeVM(ctx, req, &logv1.Command{Tags: tagsOf(req.Labels, req.Annotations), Op: &logv1.Command_CloneSnapshot{
		CloneSnapshot: &logv1.CloneSnapshotOp{Name: req.Name, Vm: req.Vm, Memory: req.Memory}}})
}
