package hostapi

import (
	"cmp"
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

// openStream begins a call. The caller must close the result.
func openStream[R, M any](
	ctx context.Context, call func(context.Context, *R) (*connect.ServerStreamForClient[M], error), req *R,
) (*receiver[M], error) {
	r := &receiver[M]{}
	r.ctx, r.cancel = context.WithCancelCause(ctx)
	r.watchdog = time.AfterFunc(idleTimeout, func() { r.cancel(errIdle) })
	defer r.watchdog.Stop()
	var err error
	r.stream, err = call(r.ctx, req)
	if err != nil {
		defer r.Close()
		return nil, cmp.Or(context.Cause(r.ctx), err)
	}
	return r, nil
}

// next returns the next message, or io.EOF after the last one.
func (r *receiver[M]) next() (*M, error) {
	r.watchdog.Reset(idleTimeout)
	defer r.watchdog.Stop()
	m, err := chunk.Receive(r.stream)
	if err != nil {
		_ = r.stream.Close() // releases the connection
		return nil, cmp.Or(context.Cause(r.ctx), err)
	}
	return m, nil
}

// Close ends the call, and interrupts next.
func (r *receiver[M]) Close() error {
	r.cancel(nil)
	return nil
}

// download reads the data of a stream of chunks.
type download struct {
	*chunk.Reader
	io.Closer
	// before and after are the positions around the current chunk.
	before, after string
}

// openDownload begins a call, and waits for its first message, which shows whether the sender has
// the data. wrap converts later errors.
func openDownload[R any](
	ctx context.Context, call func(context.Context, *R) (*connect.ServerStreamForClient[hostv1.Chunk], error), req *R, wrap func(error) error,
) (*download, error) {
	r, err := openStream(ctx, call, req)
	if err != nil {
		return nil, err
	}
	m, err := r.next()
	if err != nil && err != io.EOF {
		r.Close()
		return nil, err
	}
	d := &download{Closer: r}
	d.Reader = chunk.NewReader(func() ([]byte, error) {
		if m == nil && err == nil {
			m, err = r.next()
		}
		if err == io.EOF {
			return nil, err
		}
		if err != nil {
			return nil, wrap(err)
		}
		data := m.Data
		d.before = d.after
		d.after = cmp.Or(m.Position, d.after)
		m = nil
		return data, nil
	})
	return d, nil
}

// Position returns the position of a log after the last chunk that was read completely.
func (d *download) Position() string {
	if d.Buffered() > 0 {
		return d.before
	}
	return d.after
}

// openExport opens a stream of sendExport. The error is fs.ErrNotExist if the host does not have the
// content, which the name describes.
func openExport[R any](
	ctx context.Context, call func(context.Context, *R) (*connect.ServerStreamForClient[hostv1.Chunk], error), req *R, address, name string,
) (io.ReadCloser, error) {
	wrap := func(err error) error {
		if isNotFound(err) {
			return fmt.Errorf("the host at %s does not have %s: %w", address, name, fs.ErrNotExist)
		}
		return fmt.Errorf("copy %s from the host at %s: %w", name, address, cause(err))
	}
	d, err := openDownload(ctx, call, req, wrap)
	if err != nil {
		return nil, wrap(err)
	}
	return d, nil
}

func isNotFound(err error) bool { return apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_NOT_FOUND }
