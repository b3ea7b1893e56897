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
	"github.com/blixard/blixard/vmm/ctxtime"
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

	// The caller waits for a first message, which shows that the log exists.
	if err := beat(); err != nil {
		_ = log.Close()
		return err
	}
	return refusal(chunk.Pump(ctx, log, send, beat)) // Pump closes the log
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

// openLog opens a log of this host. With req.Follow, a log that doesn't exist yet is not an error.
func openLog(ctx context.Context, logs Logs, req *hostv1.ReadLogRequest) (Log, error) {
	log, err := logs.OpenLog(ctx, req)
	mustWait := req.Follow && errors.Is(err, fs.ErrNotExist)
	if !mustWait {
		return log, err
	}

	ctx, cancel := context.WithCancel(ctx)
	return &pendingLog{
		open:   func() (Log, error) { return logs.OpenLog(ctx, req) },
		ctx:    ctx,
		cancel: cancel,
	}, nil
}

// logPollInterval is the pause between two attempts of a pendingLog.
const logPollInterval = 200 * time.Millisecond

// pendingLog is a Log whose Read polls until the log can be opened.
type pendingLog struct {
	open   func() (Log, error)
	ctx    context.Context
	cancel context.CancelFunc
	log    Log
}

func (p *pendingLog) Read(b []byte) (int, error) {
	if p.log == nil {
		log, err := p.awaitLog()
		if err != nil {
			return 0, err
		}
		p.log = log
	}
	return p.log.Read(b)
}

// awaitLog opens the log as soon as it exists.
func (p *pendingLog) awaitLog() (Log, error) {
	for {
		log, err := p.open()
		if !errors.Is(err, fs.ErrNotExist) {
			return log, err
		}

		if !ctxtime.Sleep(p.ctx, logPollInterval) {
			return nil, p.ctx.Err()
		}
	}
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
