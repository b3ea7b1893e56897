package hostapi

import (
	"context"
	"errors"
	"io"
	"net/url"
	"sync"
	"time"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
)

// Disks reads and writes the content of this host's disks.
type Disks interface {
	// ReadDisk sends the content of a volume. The data is valid only if ReadDisk returns nil.
	ReadDisk(ctx context.Context, volume string, send func(*logv1.VolumeData) error) error
	// CaptureDisks sends the content that volumes have at one moment. The data is valid only if CaptureDisks returns nil.
	CaptureDisks(ctx context.Context, req *hostv1.CaptureDisksRequest, send func(*hostv1.CaptureDisksResponse) error) error
	// WriteVolume atomically fills a newly created volume with the data that next returns.
	WriteVolume(ctx context.Context, volume string, next func() (*logv1.VolumeData, error)) (leftOut []string, _ error)
	// ListOrphanedDisks returns the disks that no VM uses, including those in the trash.
	ListOrphanedDisks() ([]*logv1.OrphanedDisk, error)
	// ReadOrphanedDisk is ReadDisk for one of them. A directory is sent as its archive.
	ReadOrphanedDisk(ctx context.Context, id string, send func(*logv1.VolumeData) error) error
	// AdoptOrphanedDisk uses an orphaned disk as the data of a newly created volume.
	AdoptOrphanedDisk(ctx context.Context, id, volume string) error
	// DeleteOrphanedDisk deletes the data of an orphaned disk.
	DeleteOrphanedDisk(id string) error
	// ForecastTrash returns the uids of the volumes that would be purged at once, if they got these desired states now.
	ForecastTrash(volumes []*logv1.DesiredVolume) ([]string, error)
}

// diskStalled is how long the other node may take to send or receive one part of a disk.
const diskStalled = 2 * time.Minute

func (s service) ReadDisk(ctx context.Context, req *hostv1.ReadDiskRequest, stream *connect.ServerStream[hostv1.ReadDiskResponse]) error {
	if err := gate.RequireObject(ctx, req.VolumeUid); err != nil {
		return err
	}

	return refusal(s.host.Disks.ReadDisk(ctx, req.VolumeUid, diskSender(ctx, stream)))
}

func diskSender(ctx context.Context, stream *connect.ServerStream[hostv1.ReadDiskResponse]) func(*logv1.VolumeData) error {
	return func(data *logv1.VolumeData) error {
		limitWrite(ctx, diskStalled)
		return stream.Send(&hostv1.ReadDiskResponse{Data: data})
	}
}

// ReadDisk sends the content of a disk of a host. The data is valid only if ReadDisk returns nil.
func (c *Client) ReadDisk(ctx context.Context, host *logv1.Node, volumeUID string, send func(*logv1.VolumeData) error) error {
	if c.isSelf(host) {
		return c.local.Disks.ReadDisk(ctx, volumeUID, send)
	}

	return relayDisk(ctx, host, c.service(host.Address, volumeUID).ReadDisk, &hostv1.ReadDiskRequest{VolumeUid: volumeUID}, send)
}

// relayDisk calls a method of a host, and passes the content that it returns to send.
func relayDisk[Request any](
	ctx context.Context,
	host *logv1.Node,
	call func(context.Context, Request) (*connect.ServerStreamForClient[hostv1.ReadDiskResponse], error),
	req Request,
	send func(*logv1.VolumeData) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	stream, err := call(ctx, req)
	if err != nil {
		cancel()
		return callError(host, err)
	}
	defer stream.Close()
	defer cancel() // runs before Close, which would otherwise read the rest of the stream

	for stream.Receive() {
		if err := send(stream.Msg().Data); err != nil {
			return err
		}
	}
	return callError(host, stream.Err())
}

func (s service) WriteDisk(ctx context.Context, stream *connect.ClientStream[hostv1.WriteDiskRequest]) (*hostv1.WriteDiskResponse, error) {
	defer chunk.Drain(ctx, stream)

	first, err := receiveDiskPart(ctx, stream)
	if err != nil {
		return nil, refusal(err)
	}
	if err := gate.RequireObject(ctx, objectOfWrite(first)); err != nil {
		return nil, refusal(err)
	}

	committed := false
	next := func() (*logv1.VolumeData, error) {
		if committed {
			return nil, io.EOF
		}
		part, err := receiveDiskPart(ctx, stream)
		if part.GetCommit() {
			committed = true
			return nil, io.EOF
		}
		return part.GetData(), err
	}
	leftOut, err := s.host.write(ctx, first, next)
	return &hostv1.WriteDiskResponse{LeftOut: leftOut}, refusal(err)
}

// objectOfWrite returns the object of a ticket for the first message of WriteDisk.
func objectOfWrite(first *hostv1.WriteDiskRequest) string {
	if staged := first.GetShare(); staged != nil {
		return "share" + url.PathEscape(staged.GetShare().GetPath()) // it is sent in a header
	}
	return first.GetVolumeUid()
}

// write passes the data of WriteDisk to the target that its first message names.
func (h Host) write(ctx context.Context, first *hostv1.WriteDiskRequest, next func() (*logv1.VolumeData, error)) (leftOut []string, _ error) {
	if staged := first.GetShare(); staged != nil {
		return h.Shares.StageShare(ctx, staged, next)
	}
	return h.Disks.WriteVolume(ctx, first.GetVolumeUid(), next)
}

// receiveDiskPart returns the next message of WriteDisk. Only a commit ends the data, so the end of the stream is an
// error. Otherwise a sender that has failed would leave a truncated disk that looks complete.
func receiveDiskPart(ctx context.Context, stream *connect.ClientStream[hostv1.WriteDiskRequest]) (*hostv1.WriteDiskRequest, error) {
	for {
		limitRead(ctx, diskStalled)
		part, err := chunk.Receive(stream)
		if err == io.EOF {
			return nil, io.ErrUnexpectedEOF
		}
		if err != nil || part.Part != nil { // an empty message only shows that the sender is waiting for its source
			return part, err
		}
	}
}

// WriteDisk fills a new volume of a host with the data that next returns before io.EOF.
// After any other error of next, nothing is written. leftOut is as in the response.
func (c *Client) WriteDisk(
	ctx context.Context, host *logv1.Node, volumeUID string, next func() (*logv1.VolumeData, error),
) (leftOut []string, _ error) {
	return c.write(ctx, host, &hostv1.WriteDiskRequest{Part: &hostv1.WriteDiskRequest_VolumeUid{VolumeUid: volumeUID}}, next)
}

func (c *Client) write(
	ctx context.Context, host *logv1.Node, first *hostv1.WriteDiskRequest, next func() (*logv1.VolumeData, error),
) (leftOut []string, _ error) {
	if c.isSelf(host) {
		return c.local.write(ctx, first, next)
	}

	stream, err := c.service(host.Address, objectOfWrite(first)).WriteDisk(ctx)
	if err != nil {
		return nil, callError(host, err)
	}

	readErr := sendDisk(stream.Send, first, next)
	resp, err := stream.CloseAndReceive()
	switch {
	case err == nil:
		return resp.LeftOut, nil
	case readErr != nil: // the host reports only that the commit is missing
		return nil, readErr
	default:
		return nil, callError(host, err)
	}
}

// awaitPart returns the result of next, and sends an empty message after each interval until then. A restore may wait for
// longer than diskStalled, because a slow line carries many other pieces together with the next one.
func awaitPart(next func() (*logv1.VolumeData, error), send func(*hostv1.WriteDiskRequest) error, interval time.Duration) (*logv1.VolumeData, error) {
	arrived := make(chan struct{})
	var sender sync.WaitGroup
	defer sender.Wait()
	defer close(arrived)

	sender.Go(func() {
		for {
			select {
			case <-arrived:
				return
			case <-time.After(interval):
				_ = send(&hostv1.WriteDiskRequest{}) // the next part fails too
			}
		}
	})
	return next()
}

// sendDisk sends the first message, the data, and a commit. The result is the error of next, after which no commit is
// sent. An error of send only stops the sending, because the response has its cause.
func sendDisk(send func(*hostv1.WriteDiskRequest) error, first *hostv1.WriteDiskRequest, next func() (*logv1.VolumeData, error)) error {
	part := &hostv1.WriteDiskRequest{Part: first.Part}
	for {
		if err := send(part); err != nil || part.GetCommit() {
			return nil
		}

		data, err := awaitPart(next, send, diskStalled/4)
		switch {
		case errors.Is(err, io.EOF):
			part.Part = &hostv1.WriteDiskRequest_Commit{Commit: true}
		case err != nil:
			return err
		default:
			part.Part = &hostv1.WriteDiskRequest_Data{Data: data}
		}
	}
}

func (s service) ListOrphanedDisks(context.Context, *hostv1.ListOrphanedDisksRequest) (*hostv1.ListOrphanedDisksResponse, error) {
	list, err := s.host.Disks.ListOrphanedDisks()
	return &hostv1.ListOrphanedDisksResponse{Disks: list}, refusal(err)
}

// ListOrphanedDisks returns the orphaned disks of a host.
func (c *Client) ListOrphanedDisks(ctx context.Context, host *logv1.Node) ([]*logv1.OrphanedDisk, error) {
	if c.isSelf(host) {
		return c.local.Disks.ListOrphanedDisks()
	}
	resp, err := c.service(host.Address, noObject).ListOrphanedDisks(ctx, &hostv1.ListOrphanedDisksRequest{})
	return resp.GetDisks(), callError(host, err)
}

func (s service) ReadOrphanedDisk(
	ctx context.Context, req *hostv1.ReadOrphanedDiskRequest, stream *connect.ServerStream[hostv1.ReadDiskResponse],
) error {
	return refusal(s.host.Disks.ReadOrphanedDisk(ctx, req.Id, diskSender(ctx, stream)))
}

// ReadOrphanedDisk sends the content of an orphaned or deleted disk of a host. The data is valid only if it returns nil.
func (c *Client) ReadOrphanedDisk(ctx context.Context, host *logv1.Node, id string, send func(*logv1.VolumeData) error) error {
	if c.isSelf(host) {
		return c.local.Disks.ReadOrphanedDisk(ctx, id, send)
	}
	return relayDisk(ctx, host, c.service(host.Address, noObject).ReadOrphanedDisk, &hostv1.ReadOrphanedDiskRequest{Id: id}, send)
}

func (s service) AdoptOrphanedDisk(ctx context.Context, req *hostv1.AdoptOrphanedDiskRequest) (*hostv1.AdoptOrphanedDiskResponse, error) {
	return &hostv1.AdoptOrphanedDiskResponse{}, refusal(s.host.Disks.AdoptOrphanedDisk(ctx, req.Id, req.VolumeUid))
}

// AdoptOrphanedDisk uses an orphaned disk of a host as the data of a new volume. After an
// *apierr.Refusal the result is unknown. After any other error, the disk is not attached.
func (c *Client) AdoptOrphanedDisk(ctx context.Context, host *logv1.Node, id, volume string) error {
	if c.isSelf(host) {
		return c.local.Disks.AdoptOrphanedDisk(ctx, id, volume)
	}
	_, err := c.service(host.Address, noObject).AdoptOrphanedDisk(ctx, &hostv1.AdoptOrphanedDiskRequest{Id: id, VolumeUid: volume})
	return callError(host, err)
}

func (s service) DeleteOrphanedDisk(_ context.Context, req *hostv1.DeleteOrphanedDiskRequest) (*hostv1.DeleteOrphanedDiskResponse, error) {
	return &hostv1.DeleteOrphanedDiskResponse{}, refusal(s.host.Disks.DeleteOrphanedDisk(req.Id))
}

// DeleteOrphanedDisk deletes an orphaned disk of a host.
func (c *Client) DeleteOrphanedDisk(ctx context.Context, host *logv1.Node, id string) error {
	if c.isSelf(host) {
		return c.local.Disks.DeleteOrphanedDisk(id)
	}
	_, err := c.service(host.Address, noObject).DeleteOrphanedDisk(ctx, &hostv1.DeleteOrphanedDiskRequest{Id: id})
	return callError(host, err)
}

func (s service) ForecastTrash(_ context.Context, req *hostv1.ForecastTrashRequest) (*hostv1.ForecastTrashResponse, error) {
	uids, err := s.host.Disks.ForecastTrash(req.Volumes)
	return &hostv1.ForecastTrashResponse{PurgedUids: uids}, refusal(err)
}

// ForecastTrash returns the uids of the volumes that a host would purge at once, if they got these desired states now.
func (c *Client) ForecastTrash(ctx context.Context, host *logv1.Node, volumes []*logv1.DesiredVolume) ([]string, error) {
	if c.isSelf(host) {
		return c.local.Disks.ForecastTrash(volumes)
	}
	resp, err := c.service(host.Address, noObject).ForecastTrash(ctx, &hostv1.ForecastTrashRequest{Volumes: volumes})
	return resp.GetPurgedUids(), callError(host, err)
}
