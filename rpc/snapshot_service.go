package rpc

import (
	"context"

	"connectrpc.com/connect"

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

func (s snapshotService) CreateSnapshot(ctx context.Context, req *connect.Request[blixardv1.CreateSnapshotRequest]) (*connect.Response[blixardv1.Snapshot], error) {
	m := req.Msg
	err := refusalError(vmspec.ValidateName(m.Name))
	if err == nil {
		err = refusalError(vmspec.ValidateName(m.Vm))
	}
	if err != nil {
		return toResponse[blixardv1.Snapshot](nil, "", err)
	}
	return submitChange(ctx, s.Server, m, &logv1.Command{Session: m.Session, Tags: tagsOf(m.Labels, m.Annotations), Op: &logv1.Command_CreateSnapshot{
		CreateSnapshot: &logv1.CreateSnapshotOp{Name: m.Name, Vm: m.Vm}}}, snapshotOf)
}

func (s snapshotService) GetSnapshot(ctx context.Context, req *connect.Request[blixardv1.GetSnapshotRequest]) (*connect.Response[blixardv1.Snapshot], error) {
	_, record, err := findNamed(ctx, s.Server, req.Msg.Name, req.Msg.Stale, (*cluster.State).Snapshot, text.SnapshotNotFound)
	if err != nil {
		return toResponse[blixardv1.Snapshot](nil, "", err)
	}
	return toResponse(resource.Snapshot(record), "", nil)
}

func (s snapshotService) ListSnapshots(ctx context.Context, req *connect.Request[blixardv1.ListSnapshotsRequest]) (*connect.Response[blixardv1.ListSnapshotsResponse], error) {
	m := req.Msg
	p, err := listPage(ctx, s.Server, m, func(view *cluster.State, after string, add func(string, *blixardv1.Snapshot) bool) {
		view.Snapshots(func(p *logv1.VMSnapshot) bool {
			return p.Name <= after || m.Vm != "" && p.Vm != m.Vm || !matchesLabels(p.GetTags().GetLabels(), m.Labels) || add(p.Name, resource.Snapshot(p))
		})
	})
	if err != nil {
		return toResponse[blixardv1.ListSnapshotsResponse](nil, "", err)
	}
	return toResponse(&blixardv1.ListSnapshotsResponse{Snapshots: p.items, NextPageToken: p.next, Revision: p.revision}, "", nil)
}

func (s snapshotService) UpdateSnapshot(ctx context.Context, req *connect.Request[blixardv1.UpdateSnapshotRequest]) (*connect.Response[blixardv1.Snapshot], error) {
	cmd, err := tagCommand(logv1.Kind_KIND_SNAPSHOT, req.Msg)
	if err != nil {
		return toResponse[blixardv1.Snapshot](nil, "", err)
	}
	return submitChange(ctx, s.Server, req.Msg, cmd, snapshotOf)
}

func (s snapshotService) DeleteSnapshot(ctx context.Context, req *connect.Request[blixardv1.DeleteSnapshotRequest]) (*connect.Response[blixardv1.Snapshot], error) {
	if err := refusalError(vmspec.ValidateName(req.Msg.Name)); err != nil {
		return toResponse[blixardv1.Snapshot](nil, "", err)
	}
	return submitChange(ctx, s.Server, req.Msg, &logv1.Command{Op: &logv1.Command_DeleteSnapshot{
		DeleteSnapshot: &logv1.DeleteSnapshotOp{Name: req.Msg.Name}}}, snapshotOf)
}

func (s snapshotService) RestoreSnapshot(ctx context.Context, req *connect.Request[blixardv1.RestoreSnapshotRequest]) (*connect.Response[blixardv1.VM], error) {
	return s.changeVM(ctx, req.Msg, &logv1.Command{Op: &logv1.Command_RestoreSnapshot{
		RestoreSnapshot: &logv1.RestoreSnapshotOp{Name: req.Msg.Name}}})
}

func (s snapshotService) CloneSnapshot(ctx context.Context, req *connect.Request[blixardv1.CloneSnapshotRequest]) (*connect.Response[blixardv1.VM], error) {
	m := req.Msg
	if err := refusalError(vmspec.ValidateName(m.Vm)); err != nil {
		return toResponse[blixardv1.VM](nil, "", err)
	}
	return s.changeVM(ctx, m, &logv1.Command{Tags: tagsOf(m.Labels, m.Annotations), Op: &logv1.Command_CloneSnapshot{
		CloneSnapshot: &logv1.CloneSnapshotOp{Name: m.Name, Vm: m.Vm, Memory: m.Memory}}})
}
