package rpc

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
)

// diskService is DiskService of the public API.
type diskService struct{ *Server }

func (s diskService) ReadDisk(ctx context.Context, req *blixardv1.ReadDiskRequest, stream *connect.ServerStream[blixardv1.ReadDiskResponse]) error {
	return apierr.Wire(volumes(s).readDisk(ctx, req.Volume, req.Vm, req.Disk, func(p *logv1.VolumeData) error {
		return stream.Send(&blixardv1.ReadDiskResponse{Data: resource.DiskData(p)})
	}), "")
}

func (s diskService) WriteVolume(ctx context.Context, stream *connect.ClientStream[blixardv1.WriteVolumeRequest]) (*blixardv1.Volume, error) {
	v, err := s.receiveVolume(ctx, stream)
	if err != nil {
		drainStream(ctx, s.Server, stream)
		return toResponse[blixardv1.Volume](nil, "", err)
	}
	return toResponse(resource.Volume(v, nil), "", nil)
}

func (s diskService) receiveVolume(ctx context.Context, stream *connect.ClientStream[blixardv1.WriteVolumeRequest]) (*logv1.ClusterVolume, error) {
	first, err := firstMessage(stream)
	if err != nil {
		return nil, err
	}
	o := first.GetOptions()
	if o == nil || first.GetData().GetHeader() == nil {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "options", "the first message has no options, or no header", "send both first, then the chunks")
	}
	spec, refusal := resource.SpecRecord(o.VmSpec, false)
	if refusal != nil {
		return nil, refusalError(refusal)
	}
	return volumes(s).writeVolume(ctx, &volumeWrite{requestID: o.RequestId, name: o.Name, host: o.Node, vmSpec: spec, session: o.Session}, diskParts(first.Data, stream))
}

// firstMessage returns the first message of a stream.
func firstMessage[M any](stream *connect.ClientStream[M]) (*M, error) {
	if stream.Receive() {
		return stream.Msg(), nil
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "options", "the request has no messages", "send options and data")
}

// diskParts returns a function that returns the data of a stream, a part with each call, and
// io.EOF after the last one. The first part has already arrived.
func diskParts[M any, P interface {
	*M
	GetData() *blixardv1.DiskData
}](first *blixardv1.DiskData, stream *connect.ClientStream[M]) func() (*logv1.VolumeData, error) {
	return func() (*logv1.VolumeData, error) {
		p := first
		first = nil
		if p == nil {
			if !stream.Receive() {
				if err := stream.Err(); err != nil {
					return nil, err
				}
				return nil, io.EOF
			}
			p = P(stream.Msg()).GetData()
		}
		data, refusal := resource.DiskRecord(p)
		return data, refusalError(refusal)
	}
}

// drainStream reads at most maxDrain bytes of what a client still sends. An HTTP/1.1 client that is
// answered before it has sent everything may lose the answer with the connection.
func drainStream[M any](ctx context.Context, s *Server, stream *connect.ClientStream[M]) {
	for n := 0; n < maxDrain && ctx.Err() == nil && s.stopping.Err() == nil && stream.Receive(); {
		n += 1 + proto.Size(any(stream.Msg()).(proto.Message))
	}
}

func (s diskService) ListLeftDisks(ctx context.Context, _ *blixardv1.ListLeftDisksRequest) (*blixardv1.ListLeftDisksResponse, error) {
	list, _, silent, err := disks(s).listLeftDisks(ctx)
	return toResponse(&blixardv1.ListLeftDisksResponse{Disks: resource.Each(list, resource.LeftDisk), UnreachableNodes: silent}, "", err)
}

func (s diskService) AttachLeftDisk(ctx context.Context, req *blixardv1.AttachLeftDiskRequest) (*blixardv1.Volume, error) {
	v, err := disks(s).attachDisk(ctx, req)
	if err != nil {
		return toResponse[blixardv1.Volume](nil, "", err)
	}
	return toResponse(resource.Volume(v, nil), "", nil)
}

func (s diskService) DeleteLeftDisk(ctx context.Context, req *blixardv1.DeleteLeftDiskRequest) (*blixardv1.LeftDisk, error) {
	d, host, err := disks(s).findDisk(ctx, req.Id)
	if err == nil {
		_, err = disks(s).leftDisksOnHost(ctx, host, http.MethodDelete, url.Values{"id": {d.Id}})
	}
	if err != nil {
		return toResponse[blixardv1.LeftDisk](nil, "", err)
	}
	return toResponse(resource.LeftDisk(d), "", nil)
}

// snapshotWrite is a snapshot that is created from its files.
type snapshotWrite struct {
	requestID, name, host string
	session               uint64
	snapshot              *logv1.VMSnapshot
}

func (s snapshotService) ReadSnapshot(ctx context.Context, req *blixardv1.ReadSnapshotRequest, stream *connect.ServerStream[blixardv1.ReadSnapshotResponse]) error {
	return apierr.Wire(snapshots(s).sendSnapshot(ctx, req.Name, func(p *logv1.VMSnapshot, d *logv1.VolumeData) error {
		out := &blixardv1.ReadSnapshotResponse{Data: resource.DiskData(d)}
		if p != nil {
			out.Snapshot = resource.Snapshot(p)
		}
		return stream.Send(out)
	}), "")
}

func (s snapshotService) WriteSnapshot(ctx context.Context, stream *connect.ClientStream[blixardv1.WriteSnapshotRequest]) (*blixardv1.Snapshot, error) {
	p, err := s.receiveSnapshot(ctx, stream)
	if err != nil {
		drainStream(ctx, s.Server, stream)
		return toResponse[blixardv1.Snapshot](nil, "", err)
	}
	return toResponse(resource.Snapshot(p), "", nil)
}

func (s snapshotService) receiveSnapshot(ctx context.Context, stream *connect.ClientStream[blixardv1.WriteSnapshotRequest]) (*logv1.VMSnapshot, error) {
	first, err := firstMessage(stream)
	if err != nil {
		return nil, err
	}
	o := first.GetOptions()
	if o == nil || first.GetData() == nil {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "options", "the first message has no options, or no data", "send both first, then the other data")
	}
	spec, refusal := resource.SpecRecord(o.VmSpec, false)
	if refusal != nil {
		return nil, refusalError(refusal)
	}
	p, err := snapshots(s).writeSnapshot(ctx, &snapshotWrite{requestID: o.RequestId, name: o.Name, host: o.Node, session: o.Session, snapshot: &logv1.VMSnapshot{
		Vm: o.Vm, Spec: spec, Hypervisor: logv1.Hypervisor(o.Hypervisor), Image: &logv1.SnapshotImage{Version: o.HypervisorVersion, Machine: o.Machine},
	}}, diskParts(first.Data, stream))
	if err == nil && ctx.Err() == nil {
		drainStream(ctx, s.Server, stream) // a repeated request returns before its data was read
	}
	return p, err
}

// DownloadImage streams an image from this node, or from another one that has it.
func (s imageService) DownloadImage(ctx context.Context, req *blixardv1.DownloadImageRequest, stream *connect.ServerStream[blixardv1.DownloadImageResponse]) error {
	return apierr.Wire(s.sendImage(ctx, req, func(b []byte) error {
		return stream.Send(&blixardv1.DownloadImageResponse{Data: b})
	}), "")
}

func (s imageService) sendImage(ctx context.Context, m *blixardv1.DownloadImageRequest, send func([]byte) error) error {
	view, a, err := s.findImage(ctx, m.Name, false)
	if err != nil {
		return err
	}
	if _, here := s.cfg.Blobs.Has(a.Digest); here || m.Offset > a.Size {
		return artifacts(s).sendArtifact(ctx, a.Digest, m.Offset, send)
	}
	source := &logv1.ArtifactSource{Artifact: &logv1.Artifact{Digest: a.Digest, Size: a.Size}}
	for _, id := range a.Nodes {
		if n := view.Node(id); n != nil {
			source.Addresses = append(source.Addresses, n.Address)
		}
	}
	r, err := s.Fetcher().Fetch(ctx, source)
	if err != nil {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", "no node that responds has the image: "+errors.Unwrap(err).Error(), "'blixard image list -o json' shows which nodes have it")
	}
	defer r.Close()
	if _, err := io.CopyN(io.Discard, r, int64(m.Offset)); err != nil {
		return err
	}
	_, err = io.Copy(writerFunc(func(b []byte) (int, error) { return len(b), send(b) }), r)
	return err
}
