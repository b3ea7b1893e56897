package api

import (
	"context"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

type snapshotService struct{ editor }

// NewSnapshotService returns SnapshotService of the public API.
func NewSnapshotService(store backend.Store, changes *gate.Submitter) blixardv1connect.SnapshotServiceHandler {
	return snapshotService{editor{store, changes}}
}

func snapshotOf(resp *logv1.Response) *blixardv1.Snapshot {
	return resource.Snapshot(resp.GetSnapshot())
}

func (s snapshotService) CreateSnapshot(ctx context.Context, req *blixardv1.CreateSnapshotRequest) (*blixardv1.Snapshot, error) {
	if err := apierr.From(vmspec.ValidateName(req.Name)); err != nil {
		return nil, err
	}
	if err := apierr.From(vmspec.ValidateName(req.Vm)); err != nil {
		return nil, err
	}

	cmd := &logv1.Command{
		Session: req.Session,
		Tags:    tagsOf(req.Labels, req.Annotations),
		Op:      &logv1.Command_CreateSnapshot{CreateSnapshot: &logv1.CreateSnapshotOp{Name: req.Name, Vm: req.Vm}},
	}
	if req.ValidateOnly {
		_, resp, err := s.tryCommand(ctx, cmd)
		if err != nil {
			return nil, err
		}
		return snapshotOf(resp), nil
	}
	return submitChange(ctx, s.changes, req, cmd, snapshotOf)
}

func (s snapshotService) GetSnapshot(ctx context.Context, req *blixardv1.GetSnapshotRequest) (*blixardv1.Snapshot, error) {
	_, record, err := backend.Find(ctx, s.store, req.Name, req.Stale, (*cluster.State).Snapshot, text.SnapshotNotFound)
	if err != nil {
		return nil, err
	}
	return resource.Snapshot(record), nil
}

func (s snapshotService) ListSnapshots(
	ctx context.Context, req *blixardv1.ListSnapshotsRequest,
) (*blixardv1.ListSnapshotsResponse, error) {
	p, err := listPage(ctx, s.store, req, func(view *cluster.State, after string, add func(string, *blixardv1.Snapshot) bool) {
		term := index.Listed
		if req.Vm != "" {
			term = index.OfVM(req.Vm)
		}
		for snapshot := range listed[*logv1.VMSnapshot](view, after, req.Labels, term) {
			if !add(snapshot.Name, resource.Snapshot(snapshot)) {
				return
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return &blixardv1.ListSnapshotsResponse{Snapshots: p.items, NextPageToken: p.next, Revision: p.revision}, nil
}

func (s snapshotService) UpdateSnapshot(ctx context.Context, req *blixardv1.UpdateSnapshotRequest) (*blixardv1.Snapshot, error) {
	cmd, err := tagCommand(logv1.Kind_KIND_SNAPSHOT, req)
	if err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, cmd, snapshotOf)
}

func (s snapshotService) DeleteSnapshot(ctx context.Context, req *blixardv1.DeleteSnapshotRequest) (*blixardv1.Snapshot, error) {
	if err := apierr.From(vmspec.ValidateName(req.Name)); err != nil {
		return nil, err
	}
	op := &logv1.Command_DeleteSnapshot{DeleteSnapshot: &logv1.DeleteSnapshotOp{Name: req.Name}}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: op}, snapshotOf)
}

func (s snapshotService) RestoreSnapshot(ctx context.Context, req *blixardv1.RestoreSnapshotRequest) (*blixardv1.VM, error) {
	op := &logv1.Command_RestoreSnapshot{RestoreSnapshot: &logv1.RestoreSnapshotOp{Name: req.Name}}
	return s.changeVM(ctx, req, &logv1.Command{Op: op})
}

func (s snapshotService) CloneSnapshot(ctx context.Context, req *blixardv1.CloneSnapshotRequest) (*blixardv1.VM, error) {
	if err := apierr.From(vmspec.ValidateName(req.Vm)); err != nil {
		return nil, err
	}
	op := &logv1.Command_CloneSnapshot{CloneSnapshot: &logv1.CloneSnapshotOp{Name: req.Name, Vm: req.Vm, Memory: req.Memory}}
	return s.changeVM(ctx, req, &logv1.Command{Tags: tagsOf(req.Labels, req.Annotations), Op: op})
}
