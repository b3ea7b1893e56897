package hostapi

import (
	"context"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/gate"
)

func captureDisks(ctx context.Context, disks Disks, req *hostv1.CaptureDisksRequest, send func(*hostv1.CaptureDisksResponse) error) error {
	return disks.CaptureDisks(ctx, req.VmUid, req.Disks, func(unfrozen string) error {
		moment := &blixardv1.DiskMoment{Frozen: unfrozen == "", Reason: unfrozen}
		return send(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Moment{Moment: moment}})
	}, func(data *logv1.VolumeData) error {
		return send(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Data{Data: data}})
	})
}

func (s service) CaptureDisks(ctx context.Context, req *hostv1.CaptureDisksRequest, stream *connect.ServerStream[hostv1.CaptureDisksResponse]) error {
	if err := gate.RequireObject(ctx, diskObject(&hostv1.Disk{VmUid: req.VmUid})); err != nil {
		return err
	}
	return refusal(captureDisks(ctx, s.host.Disks, req, func(m *hostv1.CaptureDisksResponse) error {
		limitWrite(ctx, diskStalled)
		return stream.Send(m)
	}))
}

// CaptureDisks sends the content that disks of a running VM have at one moment. The data is valid only if CaptureDisks returns nil.
func (c *Client) CaptureDisks(ctx context.Context, host *logv1.Node, req *hostv1.CaptureDisksRequest, send func(*hostv1.CaptureDisksResponse) error) error {
	if c.isSelf(host) {
		return captureDisks(ctx, c.local.Disks, req, send)
	}
	ctx, cancel := context.WithCancel(ctx)
	stream, err := c.service(host.Address, diskObject(&hostv1.Disk{VmUid: req.VmUid})).CaptureDisks(ctx, req)
	if err != nil {
		cancel()
		return callError(host, err)
	}
	defer stream.Close()
	defer cancel() // first, or Close would continue to read
	for stream.Receive() {
		if err := send(stream.Msg()); err != nil {
			return err
		}
	}
	return callError(host, stream.Err())
}
