package hostapi

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"time"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
)

// idleTimeout is how long a stream may deliver no message, not even a heartbeat.
const idleTimeout = 15 * time.Second

var errIdle = fmt.Errorf("received no data for %s", idleTimeout)

// receiver receives the messages of a stream, and fails if the sender stops responding. The timeout
// doesn't run between calls, so the caller may be slow.
type receiver[M any] struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	watchdog *time.Timer
	stream   *connect.ServerStreamForClient[M]
}

// streamCall is a method of a Connect client that sends the request R, and receives a stream of messages M.
type streamCall[R, M any] = func(context.Context, *R) (*connect.ServerStreamForClient[M], error)

// openStream begins a call. The caller must close the result.
func openStream[R, M any](ctx context.Context, call streamCall[R, M], req *R) (*receiver[M], error) {
	r := &receiver[M]{}
	r.ctx, r.cancel = context.WithCancelCause(ctx)
	r.watchdog = time.AfterFunc(idleTimeout, func() { r.cancel(errIdle) })
	defer r.watchdog.Stop()

	stream, err := call(r.ctx, req)
	if err != nil {
		err = r.explain(err) // before cancel, which sets a cause of its own
		r.cancel(nil)
		return nil, err
	}
	r.stream = stream
	return r, nil
}

// next returns the next message, or io.EOF after the last one.
func (r *receiver[M]) next() (*M, error) {
	r.watchdog.Reset(idleTimeout)
	defer r.watchdog.Stop()

	message, err := chunk.Receive(r.stream)
	if err != nil {
		_ = r.stream.Close() // releases the connection
		return nil, r.explain(err)
	}
	return message, nil
}

// explain returns why the call was cancelled, such as errIdle, or else err.
func (r *receiver[M]) explain(err error) error {
	if reason := context.Cause(r.ctx); reason != nil {
		return reason
	}
	return err
}

// Close ends the call, and interrupts next.
func (r *receiver[M]) Close() error {
	r.cancel(nil)
	return nil
}

// download reads the data of a stream of chunks.
type download struct {
	*chunk.Reader
	stream *receiver[hostv1.Chunk]
	// wrap converts the errors of the stream.
	wrap func(error) error
	// first is the message that openDownload has received, until it is read.
	first *hostv1.Chunk
	// isEmpty means that the stream has ended without a message.
	isEmpty bool
	// before and after are the positions around the current chunk.
	before, after string
}

// openDownload begins a call, and waits for its first message, which shows whether the sender has
// the data. wrap converts later errors.
func openDownload[R any](ctx context.Context, call streamCall[R, hostv1.Chunk], req *R, wrap func(error) error) (*download, error) {
	stream, err := openStream(ctx, call, req)
	if err != nil {
		return nil, err
	}

	first, err := stream.next()
	isEmpty := err == io.EOF
	if err != nil && !isEmpty {
		_ = stream.Close()
		return nil, err
	}

	d := &download{stream: stream, wrap: wrap, first: first, isEmpty: isEmpty}
	d.Reader = chunk.NewReader(d.nextData)
	return d, nil
}

// nextData returns the data of the next chunk, and moves the positions to that chunk.
func (d *download) nextData() ([]byte, error) {
	message, err := d.nextMessage()
	if err == io.EOF {
		return nil, io.EOF
	}
	if err != nil {
		return nil, d.wrap(err)
	}

	d.before = d.after
	if message.Position != "" { // a heartbeat has none
		d.after = message.Position
	}
	return message.Data, nil
}

func (d *download) nextMessage() (*hostv1.Chunk, error) {
	if d.isEmpty {
		return nil, io.EOF
	}
	if first := d.first; first != nil {
		d.first = nil
		return first, nil
	}
	return d.stream.next()
}

// Close ends the call, and interrupts a Read.
func (d *download) Close() error { return d.stream.Close() }

// Position returns the position of a log after the last chunk that was read completely.
func (d *download) Position() string {
	if d.Buffered() > 0 {
		return d.before
	}
	return d.after
}

// openExport opens a stream of sendExport. The error is fs.ErrNotExist if the host does not have the
// content, which the name describes.
func openExport[R any](ctx context.Context, call streamCall[R, hostv1.Chunk], req *R, address, name string) (io.ReadCloser, error) {
	wrap := func(err error) error { return exportError(err, address, name) }
	d, err := openDownload(ctx, call, req, wrap)
	if err != nil {
		return nil, wrap(err)
	}
	return d, nil
}

// exportError converts the error of a call for the content with a name.
func exportError(err error, address, name string) error {
	if isNotFound(err) {
		return fmt.Errorf("the host at %s does not have %s: %w", address, name, fs.ErrNotExist)
	}
	return fmt.Errorf("copy %s from the host at %s: %w", name, address, cause(err))
}

func isNotFound(err error) bool { return apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_NOT_FOUND }
