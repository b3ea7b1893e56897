package hostapi

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/gate"
)

const (
	// captureStalled is how long a server may read nothing of a capture, because it uploads the earlier pieces.
	captureStalled = 2 * time.Hour
	// captureHeartbeat is the interval at which a host shows that it still works on a capture.
	captureHeartbeat = 10 * time.Second

	// Limits for the messages of a host, in bytes.
	maxCapturedBytes = 1 << 47
	maxTokenBytes    = 200
	maxReasonBytes   = 1000
)

type captureFunc = func(*hostv1.CaptureDisksResponse) error

// captureObject returns the object of a ticket for a capture.
func captureObject(req *hostv1.CaptureDisksRequest) string {
	object := "capture"
	for _, volume := range req.Volumes {
		object += "/" + volume.GetUid()
	}
	return object
}

func (s service) CaptureDisks(ctx context.Context, req *hostv1.CaptureDisksRequest, stream *connect.ServerStream[hostv1.CaptureDisksResponse]) error {
	if err := gate.RequireObject(ctx, captureObject(req)); err != nil {
		return err
	}

	var sending sync.Mutex
	send := func(part *hostv1.CaptureDisksResponse) error {
		sending.Lock()
		defer sending.Unlock()
		limitWrite(ctx, captureStalled)
		return stream.Send(part)
	}

	result := make(chan error, 1)
	go func() { result <- s.host.Disks.CaptureDisks(ctx, req, send) }()
	for {
		select {
		case err := <-result:
			return refusal(err)
		case <-time.After(captureHeartbeat):
			_ = send(&hostv1.CaptureDisksResponse{}) // the next message of the capture fails, too
		}
	}
}

// CaptureDisks calls receive with the content that volumes of a host have at one moment. The messages have the order and
// the sizes that capture.proto describes, and include no heartbeats. receive may keep a message, and may block for up to
// two hours. The data are valid only if CaptureDisks returns nil.
func (c *Client) CaptureDisks(ctx context.Context, host *logv1.Node, req *hostv1.CaptureDisksRequest, receive func(*hostv1.CaptureDisksResponse) error) error {
	checker := captureChecker{remaining: req.Volumes}
	receiveChecked := func(part *hostv1.CaptureDisksResponse) error {
		if part.Part == nil {
			return nil
		}
		if err := checker.accept(part); err != nil {
			return fmt.Errorf("the host %s has sent an invalid capture: %w", host.Name, err)
		}
		return receive(part)
	}

	if err := c.streamCapture(ctx, host, req, receiveChecked); err != nil {
		return err
	}
	if !checker.hasEnded {
		return fmt.Errorf("the host %s has sent an incomplete capture", host.Name)
	}
	return nil
}

func (c *Client) streamCapture(ctx context.Context, host *logv1.Node, req *hostv1.CaptureDisksRequest, receive captureFunc) error {
	if c.isSelf(host) {
		return c.local.Disks.CaptureDisks(ctx, req, receive)
	}

	// The kernel of a host keeps the connection alive, even if its daemon hangs.
	errSilent := fmt.Errorf("no response for %s", diskStalled)
	ctx, cancel := context.WithCancelCause(ctx)
	silence := time.AfterFunc(diskStalled, func() { cancel(errSilent) })
	defer silence.Stop()
	explain := func(err error) error {
		if errors.Is(context.Cause(ctx), errSilent) {
			err = errSilent
		}
		return callError(host, err)
	}

	stream, err := c.service(host.Address, captureObject(req)).CaptureDisks(ctx, req)
	if err != nil {
		cancel(nil)
		return explain(err)
	}
	defer stream.Close()
	defer cancel(nil) // runs before Close, which would otherwise read the rest of the stream

	for stream.Receive() {
		silence.Stop()
		if err := receive(stream.Msg()); err != nil {
			return err
		}
		silence.Reset(diskStalled)
	}
	return explain(stream.Err())
}

// captureChecker follows the untrusted messages of one capture.
type captureChecker struct {
	remaining           []*hostv1.CaptureVolume
	hasMoment, hasEnded bool
	volume              *hostv1.CapturedVolume // the newest one, or nil
	nextIndex           uint64
}

func (c *captureChecker) accept(message *hostv1.CaptureDisksResponse) error {
	if c.hasEnded {
		return errors.New("a message follows the end")
	}
	if isMoment := message.GetMoment() != nil; isMoment == c.hasMoment {
		return errors.New("the moment is missing or repeated")
	}

	switch part := message.Part.(type) {
	case *hostv1.CaptureDisksResponse_Moment:
		c.hasMoment = true
		if max(len(part.Moment.WhyNotFrozen), len(part.Moment.WhyLongPause)) > maxReasonBytes {
			return errors.New("the description of the moment is too long")
		}
	case *hostv1.CaptureDisksResponse_Volume:
		return c.acceptVolume(part.Volume)
	case *hostv1.CaptureDisksResponse_Piece:
		return c.acceptPiece(part.Piece)
	case *hostv1.CaptureDisksResponse_End:
		c.hasEnded = true
		if len(c.remaining) > 0 {
			return fmt.Errorf("the volume %s is missing", c.remaining[0].Uid)
		}
	}
	return nil
}

func (c *captureChecker) acceptVolume(volume *hostv1.CapturedVolume) error {
	switch {
	case len(c.remaining) == 0 || c.remaining[0].Uid != volume.Uid:
		return fmt.Errorf("the volume %.80q is not the next one", volume.Uid)
	case volume.Bytes > maxCapturedBytes || len(volume.Token) > maxTokenBytes:
		return fmt.Errorf("the volume %s or its token is too large", volume.Uid)
	case len(volume.WhySkipped) > maxReasonBytes || (volume.WhySkipped != "" && (c.remaining[0].Share == nil || volume.Bytes > 0)):
		return fmt.Errorf("the volume %s can't be skipped in this way", volume.Uid)
	case volume.Tracked && c.remaining[0].ParentToken == "":
		return fmt.Errorf("the volume %s has changes, but no parent", volume.Uid)
	}

	c.remaining = c.remaining[1:]
	c.volume = volume
	c.nextIndex = 0
	return nil
}

func (c *captureChecker) acceptPiece(piece *hostv1.CapturedPiece) error {
	if piece.Index < c.nextIndex || piece.Index >= c.volume.Pieces() {
		return fmt.Errorf("piece %d is out of range or out of order", piece.Index)
	}
	if want := c.volume.PieceLength(piece.Index); uint64(len(piece.Data)) != want {
		return fmt.Errorf("piece %d has %d bytes instead of %d", piece.Index, len(piece.Data), want)
	}
	c.nextIndex = piece.Index + 1
	return nil
}
