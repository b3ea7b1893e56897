package hostapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
)

// Logs provides the console logs and build logs of this host's VMs.
type Logs interface {
	// OpenLog opens a log, or returns fs.ErrNotExist if this host doesn't have it. Closing the log
	// interrupts a Read.
	OpenLog(context.Context, *hostv1.ReadLogRequest) (Log, error)
}

// Log reads one log.
type Log interface {
	io.ReadCloser
	// Position returns where the next Read begins, in a form for this host only.
	Position() string
}

func (s service) ReadLog(ctx context.Context, req *hostv1.ReadLogRequest, stream *connect.ServerStream[hostv1.Chunk]) error {
	if err := gate.RequireObject(ctx, req.VmUid); err != nil {
		return err
	}
	log, err := openLog(ctx, s.host.Logs, req)
	if err != nil {
		return refusal(err)
	}
	send := func(data []byte, position string) error {
		return stream.Send(&hostv1.Chunk{Data: data, Position: position})
	}
	beat := func() error { return send(nil, "") }
	if err := beat(); err != nil { // the caller waits for a first message
		log.Close()
		return err
	}
	return refusal(chunk.Pump(ctx, log, send, beat))
}

// OpenLog opens a log of a host, or returns fs.ErrNotExist. With req.Follow, the reader waits for a
// log that doesn't exist yet.
func (c *Client) OpenLog(ctx context.Context, host *logv1.Node, req *hostv1.ReadLogRequest) (Log, error) {
	if c.isSelf(host) {
		return openLog(ctx, c.local.Logs, req)
	}
	unreachable := func(err error) error {
		return apierr.Unavailable(fmt.Sprintf("the log is on the host %s (%s), which does not respond: %v", host.Name, host.Address, cause(err)),
			"see 'blixard node get "+host.Name+"'; repeat the command when the VM has moved")
	}
	log, err := openDownload(ctx, c.service(host.Address, req.VmUid).ReadLog, req, unreachable)
	switch {
	case err == nil:
		return log, nil
	case !connect.IsWireError(err):
		return nil, unreachable(err)
	case isNotFound(err):
		return nil, fs.ErrNotExist
	case connect.CodeOf(err) == connect.CodeUnavailable:
		return nil, cause(err)
	}
	return nil, fmt.Errorf("the host %s (%s) can't show the log: %v", host.Name, host.Address, cause(err))
}

func openLog(ctx context.Context, logs Logs, req *hostv1.ReadLogRequest) (Log, error) {
	log, err := logs.OpenLog(ctx, req)
	if !req.Follow || !errors.Is(err, fs.ErrNotExist) {
		return log, err
	}
	ctx, cancel := context.WithCancel(ctx)
	return &pendingLog{open: func() (Log, error) { return logs.OpenLog(ctx, req) }, ctx: ctx, cancel: cancel}, nil
}

// pendingLog is a Log whose Read polls until the log can be opened.
type pendingLog struct {
	open   func() (Log, error)
	ctx    context.Context
	cancel context.CancelFunc
	log    Log
}

func (p *pendingLog) Read(b []byte) (int, error) {
	for p.log == nil {
		r, err := p.open()
		if err == nil {
			p.log = r
			break
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return 0, err
		}
		select {
		case <-p.ctx.Done():
			return 0, p.ctx.Err()
		case <-time.After(200 * time.Millisecond):
		}
	}
	return p.log.Read(b)
}

func (p *pendingLog) Position() string {
	if p.log == nil {
		return ""
	}
	return p.log.Position()
}

// Close interrupts a Read by cancelling the context that open uses.
func (p *pendingLog) Close() error {
	p.cancel()
	return nil
}
