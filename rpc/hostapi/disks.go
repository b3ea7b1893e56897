package hostapi

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
)

// Disks reads and writes the content of this host's disks and snapshots.
type Disks interface {
	// ReadDisk sends the content of a volume. The data is valid only if ReadDisk returns nil.
	ReadDisk(ctx context.Context, volume string, send func(*logv1.VolumeData) error) error
	// CaptureDisks calls moment, and then sends the content that disks of a running VM had at that moment. The
	// argument of moment is why the guest's file systems were not frozen, or "".
	CaptureDisks(ctx context.Context, vm string, disks []string, moment func(unfrozen string) error, send func(*logv1.VolumeData) error) error
	// WriteVolume atomically fills a newly created volume with the data that next returns.
	WriteVolume(ctx context.Context, volume string, next func() (*logv1.VolumeData, error)) error
	// ReadSnapshot sends the files of a snapshot. WriteSnapshot atomically creates a snapshot from such
	// files.
	ReadSnapshot(ctx context.Context, snapshot string, send func(*logv1.VolumeData) error) error
	WriteSnapshot(ctx context.Context, snapshot string, next func() (*logv1.VolumeData, error)) (*logv1.SnapshotImage, error)
	// ListOrphanedDisks returns the disks that no VM uses and that no user has deleted.
	ListOrphanedDisks() ([]*logv1.OrphanedDisk, error)
	// AttachOrphanedDisk uses an orphaned disk as the data of a newly created volume.
	AttachOrphanedDisk(ctx context.Context, id, volume string) error
	DeleteOrphanedDisk(id string) error
}

// diskStalled is how long the other node may take to send or receive one part of a disk.
const diskStalled = 2 * time.Minute

// diskObject returns the object of a ticket for a disk.
func diskObject(d *hostv1.Disk) string {
	return strings.Join([]string{d.GetSnapshotUid(), d.GetVolumeUid(), d.GetVmUid()}, "/")
}

func readDisk(ctx context.Context, disks Disks, d *hostv1.Disk, send func(*logv1.VolumeData) error) error {
	if uid := d.GetSnapshotUid(); uid != "" {
		return disks.ReadSnapshot(ctx, uid, send)
	}
	return disks.ReadDisk(ctx, d.GetVolumeUid(), send)
}

func (s service) ReadDisk(ctx context.Context, req *hostv1.ReadDiskRequest, stream *connect.ServerStream[hostv1.ReadDiskResponse]) error {
	if err := gate.RequireObject(ctx, diskObject(req.Disk)); err != nil {
		return err
	}
	return refusal(readDisk(ctx, s.host.Disks, req.Disk, func(data *logv1.VolumeData) error {
		limitWrite(ctx, diskStalled)
		return stream.Send(&hostv1.ReadDiskResponse{Data: data})
	}))
}

// ReadDisk sends the content of a disk of a host. The data is valid only if ReadDisk returns nil.
func (c *Client) ReadDisk(ctx context.Context, host *logv1.Node, d *hostv1.Disk, send func(*logv1.VolumeData) error) error {
	if c.isSelf(host) {
		return readDisk(ctx, c.local.Disks, d, send)
	}
	ctx, cancel := context.WithCancel(ctx)
	stream, err := c.service(host.Address, diskObject(d)).ReadDisk(ctx, &hostv1.ReadDiskRequest{Disk: d})
	if err != nil {
		cancel()
		return callError(host, err)
	}
	defer stream.Close()
	defer cancel() // first, or Close would continue to read
	for stream.Receive() {
		if err := send(stream.Msg().Data); err != nil {
			return err
		}
	}
	return callError(host, stream.Err())
}

func writeDisk(ctx context.Context, disks Disks, d *hostv1.Disk, next func() (*logv1.VolumeData, error)) (*logv1.SnapshotImage, error) {
	if uid := d.GetSnapshotUid(); uid != "" {
		return disks.WriteSnapshot(ctx, uid, next)
	}
	return nil, disks.WriteVolume(ctx, d.GetVolumeUid(), next)
}

func (s service) WriteDisk(ctx context.Context, stream *connect.ClientStream[hostv1.WriteDiskRequest]) (*hostv1.WriteDiskResponse, error) {
	receive := func() (*hostv1.WriteDiskRequest, error) {
		limitRead(ctx, diskStalled)
		m, err := chunk.Receive(stream)
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return m, err
	}
	defer chunk.Drain(ctx, stream)
	first, err := receive()
	if err = cmp.Or(err, gate.RequireObject(ctx, diskObject(first.GetDisk()))); err != nil {
		return nil, refusal(err)
	}
	committed := false
	image, err := writeDisk(ctx, s.host.Disks, first.GetDisk(), func() (*logv1.VolumeData, error) {
		if committed {
			return nil, io.EOF
		}
		m, err := receive()
		if committed = m.GetCommit(); committed {
			return nil, io.EOF
		}
		return m.GetData(), err
	})
	return &hostv1.WriteDiskResponse{Image: image}, refusal(err)
}

// WriteDisk fills a new volume or snapshot of a host with the data that next returns before io.EOF.
// After any other error of next, nothing is written. The image is nil for a volume.
func (c *Client) WriteDisk(ctx context.Context, host *logv1.Node, d *hostv1.Disk, next func() (*logv1.VolumeData, error)) (*logv1.SnapshotImage, error) {
	if c.isSelf(host) {
		return writeDisk(ctx, c.local.Disks, d, next)
	}
	stream, err := c.service(host.Address, diskObject(d)).WriteDisk(ctx)
	if err != nil {
		return nil, callError(host, err)
	}
	var readErr error
	m := &hostv1.WriteDiskRequest{Part: &hostv1.WriteDiskRequest_Disk{Disk: d}}
	for readErr == nil && stream.Send(m) == nil && !m.GetCommit() { // CloseAndReceive reports why Send failed
		data, err := next()
		if errors.Is(err, io.EOF) {
			m.Part = &hostv1.WriteDiskRequest_Commit{Commit: true}
		} else {
			m.Part = &hostv1.WriteDiskRequest_Data{Data: data}
			readErr = err
		}
	}
	resp, err := stream.CloseAndReceive()
	if err != nil {
		return nil, cmp.Or(readErr, callError(host, err))
	}
	return resp.Image, nil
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
	resp, err := c.service(host.Address, "").ListOrphanedDisks(ctx, &hostv1.ListOrphanedDisksRequest{})
	return resp.GetDisks(), callError(host, err)
}

func (s service) AttachOrphanedDisk(ctx context.Context, req *hostv1.AttachOrphanedDiskRequest) (*hostv1.AttachOrphanedDiskResponse, error) {
	return &hostv1.AttachOrphanedDiskResponse{}, refusal(s.host.Disks.AttachOrphanedDisk(ctx, req.Id, req.VolumeUid))
}

// AttachOrphanedDisk uses an orphaned disk of a host as the data of a new volume. After an
// *apierr.Refusal the result is unknown. After any other error, the disk is not attached.
func (c *Client) AttachOrphanedDisk(ctx context.Context, host *logv1.Node, id, volume string) error {
	if c.isSelf(host) {
		return c.local.Disks.AttachOrphanedDisk(ctx, id, volume)
	}
	_, err := c.service(host.Address, "").AttachOrphanedDisk(ctx, &hostv1.AttachOrphanedDiskRequest{Id: id, VolumeUid: volume})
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
	_, err := c.service(host.Address, "").DeleteOrphanedDisk(ctx, &hostv1.DeleteOrphanedDiskRequest{Id: id})
	return callError(host, err)
}
