package hostapi

import (
	"context"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/gate"
)

// captureDisks sends the moment of a capture on this host, and then the data of the disks.
func captureDisks(ctx context.Context, disks Disks, req *hostv1.CaptureDisksRequest, send func(*hostv1.CaptureDisksResponse) error) error {
	sendMoment := func(unfrozen string) error {
		moment := &blixardv1.DiskMoment{Frozen: unfrozen == "", Reason: unfrozen}
		return send(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Moment{Moment: moment}})
	}
	sendData := func(data *logv1.VolumeData) error {
		return send(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Data{Data: data}})
	}
	return disks.CaptureDisks(ctx, req.VmUid, req.Disks, sendMoment, sendData)
}

// captureObject returns the object of a ticket for a capture.
func captureObject(req *hostv1.CaptureDisksRequest) string {
	return diskObject(&hostv1.Disk{VmUid: req.VmUid})
}

func (s service) CaptureDisks(ctx context.Context, req *hostv1.CaptureDisksRequest, stream *connect.ServerStream[hostv1.CaptureDisksResponse]) error {
	if err := gate.RequireObject(ctx, captureObject(req)); err != nil {
		return err
	}

	send := func(part *hostv1.CaptureDisksResponse) error {
		limitWrite(ctx, diskStalled)
		return stream.Send(part)
	}
	return refusal(captureDisks(ctx, s.host.Disks, req, send))
}

// CaptureDisks sends the content that disks of a running VM have at one moment. The data is valid only if CaptureDisks returns nil.
func (c *Client) CaptureDisks(ctx context.Context, host *logv1.Node, req *hostv1.CaptureDisksRequest, send func(*hostv1.CaptureDisksResponse) error) error {
	if c.isSelf(host) {
		return captureDisks(ctx, c.local.Disks, req, send)
	}

	ctx, cancel := context.WithCancel(ctx)
	stream, err := c.service(host.Address, captureObject(req)).CaptureDisks(ctx, req)
	if err != nil {
		cancel()
		return callError(host, err)
	}
	defer stream.Close()
	defer cancel() // runs before Close, which would otherwise read the rest of the stream

	for stream.Receive() {
		if err := send(stream.Msg()); err != nil {
			return err
		}
	}
	return callError(host, stream.Err())
}
