package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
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

type diskService struct {
	editor
	hosts *hostapi.Client
}

// NewDiskService returns DiskService of the public API.
func NewDiskService(store backend.Store, changes *gate.Submitter, hosts *hostapi.Client) blixardv1connect.DiskServiceHandler {
	return diskService{editor{store, changes}, hosts}
}

func (s diskService) ReadDisk(
	ctx context.Context, req *blixardv1.ReadDiskRequest, stream *connect.ServerStream[blixardv1.ReadDiskResponse],
) error {
	uid, host, err := s.locateDisk(ctx, req.Volume, req.Vm, req.Disk)
	if err != nil {
		return err
	}

	err = s.hosts.ReadDisk(ctx, host, uid, func(data *logv1.VolumeData) error {
		return stream.Send(&blixardv1.ReadDiskResponse{Data: resource.DiskData(data)})
	})
	return readError(err, "correct the cause, and repeat the command; 'blixard node get "+host.Name+"' shows its host")
}

// readError adds advice to the error of a host. An error of the client's own stream is not changed.
func readError(err error, advice string) error {
	if err == nil || connect.CodeOf(err) != connect.CodeUnknown {
		return err
	}
	return apierr.FailedPrecondition(err.Error(), advice)
}

// locateDisk returns a volume, or a disk of the VM with a name if that is not empty, and its host.
func (s diskService) locateDisk(ctx context.Context, volume, name, disk string) (uid string, host *logv1.Node, _ error) {
	if name == "" {
		view, v, err := backend.Find(ctx, s.store, volume, backend.Linearizable, (*cluster.State).Volume, text.VolumeNotFound)
		if err != nil {
			return "", nil, err
		}
		return locateVolume(ctx, view, v)
	}

	if err := apierr.From(vmspec.ValidateName(name)); err != nil {
		return "", nil, err
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return "", nil, err
	}

	if vm := view.VM(name); vm != nil {
		if v := view.Volume(vmspec.OwnVolumeName(vm, disk)); v != nil {
			return locateVolume(ctx, view, v)
		}
	}
	return "", nil, apierr.NotFound(fmt.Sprintf("found no disk %q of a VM %q on any host", disk, name),
		"'blixard vm get "+name+" -o yaml' shows its disks")
}

// locateVolume returns the writer's file of a volume, and its host, if the caller may read that file.
func locateVolume(ctx context.Context, view *cluster.State, v *logv1.ClusterVolume) (uid string, host *logv1.Node, _ error) {
	if err := gate.RequireClaim(ctx, view, index.ClaimVolume, v.Name); err != nil {
		return "", nil, err
	}
	if v.IsStaged() { // the volume gets its project only at the end of its restore
		if err := gate.Require(ctx, access.Administer); err != nil {
			return "", nil, err
		}
	}

	if host := view.Node(v.NodeId); host != nil && v.IsCreated() {
		return v.Uid, host, nil
	}
	return "", nil, apierr.FailedPrecondition("the volume "+view.ShownVolumeName(v)+" is on no host: "+text.Sentence(v.Status.GetMessage()), "")
}

func (s diskService) WriteVolume(
	ctx context.Context, stream *connect.ClientStream[blixardv1.WriteVolumeRequest],
) (*blixardv1.Volume, error) {
	v, err := s.receiveVolume(ctx, stream)
	if err != nil {
		chunk.Drain(ctx, stream)
		return nil, err
	}
	return resource.Volume(s.localState(ctx), v), nil
}

func (s diskService) receiveVolume(
	ctx context.Context, stream *connect.ClientStream[blixardv1.WriteVolumeRequest],
) (*logv1.ClusterVolume, error) {
	first, err := firstMessage(stream)
	if err != nil {
		return nil, err
	}
	opts := first.GetOptions()
	if opts == nil || first.GetData().GetHeader() == nil {
		return nil, apierr.Invalid("options", "the first message has no options, or no header", "send both first, then the chunks")
	}

	return s.writeVolume(ctx, opts, opts.VmSpec, diskParts(first.Data, stream))
}

// firstMessage returns the first message of a stream.
func firstMessage[M any](stream *connect.ClientStream[M]) (*M, error) {
	if stream.Receive() {
		return stream.Msg(), nil
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	return nil, apierr.Invalid("options", "the request has no messages", "send options and data")
}

// diskParts returns a function that returns the data of a stream, a part with each call, and
// io.EOF after the last one. The first part has already arrived.
func diskParts[M any, P interface {
	*M
	GetData() *blixardv1.DiskData
}](first *blixardv1.DiskData, stream *connect.ClientStream[M]) func() (*logv1.VolumeData, error) {
	return func() (*logv1.VolumeData, error) {
		part := first
		first = nil
		if part == nil {
			m, err := chunk.Receive(stream)
			if err != nil {
				return nil, err
			}
			part = P(m).GetData()
		}
		data, refusal := resource.DiskRecord(part)
		return data, apierr.From(refusal)
	}
}

// writeVolume creates a volume with the content that next returns, which begins with a header.
func (s diskService) writeVolume(
	ctx context.Context, opts *blixardv1.WriteVolumeOptions, vm *blixardv1.VMSpec, next func() (*logv1.VolumeData, error),
) (*logv1.ClusterVolume, error) {
	first, err := next()
	if err != nil {
		return nil, err
	}
	header := first.GetHeader()
	spec := &logv1.VolumeSpec{SizeMib: header.SizeMib}
	if err := apierr.From(vmspec.ValidateVolume(opts.Name, spec)); err != nil {
		return nil, err
	}

	op := &logv1.CreateVolumeOp{Name: opts.Name, Spec: spec, Host: opts.Node, Written: true, Beside: vm}
	cmd := &logv1.Command{Session: opts.Session, Project: opts.Project, Op: &logv1.Command_CreateVolume{CreateVolume: op}}
	resp, err := s.changes.Submit(ctx, opts.RequestId, cmd)
	if err != nil {
		return nil, err
	}

	volume := resp.GetVolume()
	if err := s.sendToHost(ctx, volume, prependPart(first, next)); err != nil {
		return nil, s.abortWrite(ctx, volume, err)
	}
	created, err := s.store.AwaitVolume(ctx, volume.Uid)
	if err != nil {
		return nil, s.abortWrite(ctx, volume, err)
	}
	return created, nil
}

// abortWrite deletes an incomplete volume, and returns the error for the client.
func (s diskService) abortWrite(ctx context.Context, volume *logv1.ClusterVolume, cause error) error {
	s.rollBackVolume(ctx, volume)
	if isRefusal(cause) {
		return cause
	}
	return apierr.FailedPrecondition(fmt.Sprintf("the volume %s was not written: %v", volume.GetName(), cause),
		"correct the cause, and run the command again")
}

// rollbackTimeout bounds the deletion of a resource whose creation has failed.
const rollbackTimeout = 10 * time.Second

// rollBackVolume deletes a volume without data, also after ctx has ended.
func (s diskService) rollBackVolume(ctx context.Context, v *logv1.ClusterVolume) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()

	// If the deletion fails, the volume stays listed as being created, and can be deleted by name.
	op := &logv1.DeleteVolumeOp{Name: v.GetName(), Uid: v.GetUid()}
	_, _ = s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_DeleteVolume{DeleteVolume: op}})
}

// prependPart returns a function that returns first, and then the parts of next.
func prependPart(first *logv1.VolumeData, next func() (*logv1.VolumeData, error)) func() (*logv1.VolumeData, error) {
	return func() (*logv1.VolumeData, error) {
		if p := first; p != nil {
			first = nil
			return p, nil
		}
		return next()
	}
}

// sendToHost copies the data of a volume to its host.
func (s diskService) sendToHost(ctx context.Context, v *logv1.ClusterVolume, next func() (*logv1.VolumeData, error)) error {
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return err
	}
	host := view.Node(v.NodeId)
	if host == nil {
		return errors.New("the volume's host was removed")
	}
	_, err = s.hosts.WriteDisk(ctx, host, v.Uid, next) // only the archive of a directory has omissions
	return err
}
