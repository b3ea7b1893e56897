package rpc

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// sendSnapshot sends a snapshot, and then its files.
func (s snapshots) sendSnapshot(ctx context.Context, name string, send func(*logv1.VMSnapshot, *logv1.VolumeData) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.stopping, func() { cancel(s.stoppingError()) })()
	if err := refusalError(vmspec.ValidateName(name)); err != nil {
		return err
	}
	view, err := s.readState(ctx, false)
	if err != nil {
		return err
	}
	p := view.Snapshot(name)
	if p == nil {
		return notFound(text.SnapshotNotFound, name)
	}
	host := view.Node(p.NodeId)
	if p.State != logv1.SnapshotState_SNAPSHOT_STATE_READY || host == nil {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", "the snapshot "+name+" is not ready", "'blixard snapshot get "+name+"' shows the reason")
	}
	if err := send(p, nil); err != nil {
		return err
	}
	err = s.readFromHost(ctx, host, url.Values{"snapshot": {p.Uid}}, func(d *logv1.VolumeData) error {
		return send(nil, d)
	})
	if err == nil || connect.CodeOf(err) != connect.CodeUnknown {
		return err
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", err.Error(), "'blixard snapshot get "+name+"' shows whether it is still there, and 'blixard node get "+host.Name+"' its host")
}

// writeSnapshot creates a snapshot from the files that next returns.
func (s snapshots) writeSnapshot(ctx context.Context, opts *snapshotWrite, next func() (*logv1.VolumeData, error)) (*logv1.VMSnapshot, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.stopping, func() { cancel(s.stoppingError()) })()
	of := opts.snapshot
	err := errors.Join(refusalError(vmspec.ValidateName(opts.name)), refusalError(vmspec.ValidateVM(of.Vm, of.Spec)))
	if err == nil && opts.host != "" {
		err = refusalError(vmspec.ValidateName(opts.host))
	}
	if err != nil {
		return nil, err
	}
	resp, _, err := s.submitMutation(ctx, opts.requestID, &logv1.Command{Session: opts.session, Op: &logv1.Command_AddSnapshot{AddSnapshot: &logv1.AddSnapshotOp{
		Name: opts.name, Host: opts.host, Vm: of.Vm, Spec: of.Spec, Hypervisor: of.Hypervisor, Version: of.Image.GetVersion()}}})
	if err != nil {
		return nil, err
	}
	p := resp.GetSnapshot()
	view, err := s.readState(ctx, true)
	if err != nil {
		return s.abortUpload(ctx, p, err)
	}
	host, ready := view.UploadTarget(p)
	switch {
	case ready != nil: // a retry after a lost response
		return ready, nil
	case host == nil:
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", "the host no longer expects the snapshot "+p.Name, "start the upload again, with a new request id")
	}
	image, err := s.writeToHost(ctx, host, url.Values{"snapshot": {p.Uid}}, next)
	if err == nil && image == nil {
		err = errors.New("its host has not reported the result")
	}
	if err == nil {
		resp, _, err = s.submitMutation(ctx, "", &logv1.Command{Op: &logv1.Command_SnapshotAdded{SnapshotAdded: &logv1.SnapshotAddedOp{Name: p.Name, Uid: p.Uid, Image: image}}})
	}
	if err != nil {
		return s.abortUpload(ctx, p, err)
	}
	return resp.GetSnapshot(), nil
}

// abortUpload deletes a snapshot whose upload has failed, or returns it if it is ready after all. If
// the deletion fails too, the snapshot stays listed as being created, and can be deleted by name.
func (s snapshots) abortUpload(ctx context.Context, p *logv1.VMSnapshot, why error) (*logv1.VMSnapshot, error) {
	ctx, end := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer end()
	resp, _, err := s.submitMutation(ctx, "", &logv1.Command{Op: &logv1.Command_DeleteSnapshot{DeleteSnapshot: &logv1.DeleteSnapshotOp{Name: p.Name, Uid: p.Uid}}})
	if now := resp.GetSnapshot(); err == nil && now.GetState() == logv1.SnapshotState_SNAPSHOT_STATE_READY {
		return now, nil
	}
	var r *apierr.Refusal
	if errors.As(why, &r) {
		return nil, why
	}
	return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", fmt.Sprintf("%s can't resume from this memory: %v", p.Node, why), "correct the cause, and run the command again, or use another host")
}

// snapshots reads and writes the files of snapshots.
type snapshots struct{ *Server }
