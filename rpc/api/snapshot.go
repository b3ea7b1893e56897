package api

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/resource"
)

type snapshotService struct {
	editor
	hosts *hostapi.Client
}

// NewSnapshotService returns SnapshotService of the public API.
func NewSnapshotService(store backend.Store, changes *gate.Submitter, hosts *hostapi.Client) blixardv1connect.SnapshotServiceHandler {
	return snapshotService{editor{store, changes}, hosts}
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

// ReadSnapshot sends a snapshot, and then its files.
func (s snapshotService) ReadSnapshot(
	ctx context.Context, req *blixardv1.ReadSnapshotRequest, stream *connect.ServerStream[blixardv1.ReadSnapshotResponse],
) error {
	view, snapshot, err := backend.Find(ctx, s.store, req.Name, backend.Linearizable, (*cluster.State).Snapshot, text.SnapshotNotFound)
	if err != nil {
		return err
	}
	host := view.Node(snapshot.NodeId)
	if snapshot.State != logv1.SnapshotState_SNAPSHOT_STATE_READY || host == nil {
		return apierr.FailedPrecondition("the snapshot "+snapshot.Name+" is not ready", "'blixard snapshot get "+snapshot.Name+"' shows the reason")
	}

	if err := stream.Send(&blixardv1.ReadSnapshotResponse{Snapshot: resource.Snapshot(snapshot), Data: resource.DiskData(nil)}); err != nil {
		return err
	}
	err = s.hosts.ReadDisk(ctx, host, &hostv1.Disk{SnapshotUid: snapshot.Uid}, func(data *logv1.VolumeData) error {
		return stream.Send(&blixardv1.ReadSnapshotResponse{Data: resource.DiskData(data)})
	})
	return readError(err,
		"'blixard snapshot get "+snapshot.Name+"' shows whether it still exists, and 'blixard node get "+host.Name+"' its host")
}

func (s snapshotService) WriteSnapshot(
	ctx context.Context, stream *connect.ClientStream[blixardv1.WriteSnapshotRequest],
) (*blixardv1.Snapshot, error) {
	defer chunk.Drain(ctx, stream) // a repeated request also succeeds before its data was read

	first, err := firstMessage(stream)
	if err != nil {
		return nil, err
	}
	opts := first.GetOptions()
	if opts == nil || first.GetData() == nil {
		return nil, apierr.Invalid("options", "the first message has no options, or no data", "send both first, then the other data")
	}

	snapshot, err := s.writeSnapshot(ctx, opts, opts.VmSpec, diskParts(first.Data, stream))
	if err != nil {
		return nil, err
	}
	return resource.Snapshot(snapshot), nil
}

// writeSnapshot creates a snapshot from the files that next returns.
func (s snapshotService) writeSnapshot(
	ctx context.Context, opts *blixardv1.WriteSnapshotOptions, spec *blixardv1.VMSpec, next func() (*logv1.VolumeData, error),
) (*logv1.VMSnapshot, error) {
	if err := validateSnapshotUpload(opts, spec); err != nil {
		return nil, err
	}

	op := &logv1.AddSnapshotOp{
		Name:       opts.Name,
		Host:       opts.Node,
		Vm:         opts.Vm,
		Spec:       spec,
		Hypervisor: opts.Hypervisor,
		Version:    opts.HypervisorVersion,
	}
	cmd := &logv1.Command{Session: opts.Session, Op: &logv1.Command_AddSnapshot{AddSnapshot: op}}
	resp, err := s.changes.Submit(ctx, opts.RequestId, cmd)
	if err != nil {
		return nil, err
	}
	snapshot := resp.GetSnapshot()

	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return s.abortUpload(ctx, snapshot, err)
	}
	host, ready := view.UploadTarget(snapshot)
	switch {
	case ready != nil: // a retry after a lost response
		return ready, nil
	case host == nil:
		return nil, apierr.FailedPrecondition("the host no longer expects the snapshot "+snapshot.Name,
			"start the upload again, with a new request id")
	}

	added, err := s.sendSnapshot(ctx, host, snapshot, next)
	if err != nil {
		return s.abortUpload(ctx, snapshot, err)
	}
	return added, nil
}

func validateSnapshotUpload(opts *blixardv1.WriteSnapshotOptions, spec *blixardv1.VMSpec) error {
	if err := apierr.From(vmspec.ValidateName(opts.Name)); err != nil {
		return err
	}
	if err := apierr.From(vmspec.ValidateVM(opts.Vm, spec)); err != nil {
		return err
	}
	if opts.Node == "" {
		return nil
	}
	return apierr.From(vmspec.ValidateName(opts.Node))
}

// sendSnapshot copies the files of a snapshot to its host, and records that they are complete.
func (s snapshotService) sendSnapshot(
	ctx context.Context, host *logv1.Node, snapshot *logv1.VMSnapshot, next func() (*logv1.VolumeData, error),
) (*logv1.VMSnapshot, error) {
	image, err := s.hosts.WriteDisk(ctx, host, &hostv1.Disk{SnapshotUid: snapshot.Uid}, next)
	if err != nil {
		return nil, err
	}
	if image == nil {
		return nil, errors.New("the snapshot's host has not reported the result")
	}

	op := &logv1.SnapshotAddedOp{Name: snapshot.Name, Uid: snapshot.Uid, Image: image}
	resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_SnapshotAdded{SnapshotAdded: op}})
	return resp.GetSnapshot(), err
}

// abortUpload deletes a snapshot whose upload has failed, or returns it if it is ready after all. If
// the deletion fails too, the snapshot stays listed as being created, and can be deleted by name.
func (s snapshotService) abortUpload(ctx context.Context, snapshot *logv1.VMSnapshot, cause error) (*logv1.VMSnapshot, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()

	op := &logv1.DeleteSnapshotOp{Name: snapshot.Name, Uid: snapshot.Uid}
	resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_DeleteSnapshot{DeleteSnapshot: op}})
	if current := resp.GetSnapshot(); err == nil && current.GetState() == logv1.SnapshotState_SNAPSHOT_STATE_READY {
		return current, nil
	}

	if isRefusal(cause) {
		return nil, cause
	}
	return nil, apierr.FailedPrecondition(fmt.Sprintf("%s can't resume from this memory: %v", snapshot.Node, cause),
		"correct the cause, and run the command again, or use another host")
}
