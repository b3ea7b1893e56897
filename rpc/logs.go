package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strconv"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// streamLogs streams a log from the VM's host. The host is looked up in the local state, so that a console
// can be read without a quorum.
func (s vms) streamLogs(ctx context.Context, m *blixardv1.StreamVMLogsRequest, send func(data []byte, position string) error) error {
	// An empty message opens the stream before any data exists. Later empty messages are heartbeats.
	if err := send(nil, ""); err != nil {
		return err
	}
	reading, cancel := context.WithCancel(ctx)
	log := &vmLog{s: s, request: m, ctx: reading, cancel: cancel}
	quiet := false // nothing was sent since the last beat
	err := s.pumpStream(ctx, log, func(b []byte, position string) error {
		quiet = false
		return send(b, position)
	}, func() error {
		if m.Follow && quiet && log.hasLeftHost(ctx) { // and all that was written there has been sent
			return errLogMoved
		}
		quiet = true
		return send(nil, "")
	})
	if err != nil || !m.Follow || m.Build {
		return err
	}
	return s.endOfLogError(ctx, m.Name, log.uid)
}

// errLogMoved makes the client repeat the call, to continue at another host.
var errLogMoved = connect.NewError(connect.CodeUnavailable, errors.New("the VM has left the host of this log: repeat the call with the last position"))

// endOfLogError returns nil if the VM whose console was removed is deleted. Otherwise the VM has left its
// host, and has another console soon.
func (s vms) endOfLogError(ctx context.Context, name, uid string) error {
	one, err := s.findVM(ctx, name, false)
	switch {
	case isNotFound(err), err == nil && (one.VM.Uid != uid || one.VM.Deleting):
		return nil
	case err != nil:
		return err
	}
	return errLogMoved
}

func isNotFound(err error) bool {
	detail, _ := apierr.Refused(err)
	return detail.GetCode() == logv1.ErrorCode_ERROR_CODE_NOT_FOUND
}

// findLogs returns the host of a log, and opens the log at the request's position. The error is
// io.EOF if the VM of that position was deleted.
func (s vms) findLogs(ctx context.Context, m *blixardv1.StreamVMLogsRequest) (*cluster.One, Log, error) {
	from, err := parseLogPosition(m.Position)
	if err != nil {
		return nil, nil, err
	}
	another := func(one *cluster.One) bool { return from.uid != "" && one.VM.Uid != from.uid }
	one, err := s.findVM(ctx, m.Name, true)
	if err != nil || one.Node == nil || another(one) {
		one, err = s.findVM(ctx, m.Name, false)
	}
	switch {
	case from.uid != "" && isNotFound(err), err == nil && another(one):
		return nil, nil, io.EOF
	case err != nil:
		return nil, nil, err
	}
	vm, host := one.VM, one.Node
	if err := checkHasLog(vm, host, m.Build); err != nil {
		return nil, nil, err
	}
	q := LogQuery{UID: vm.Uid, Build: m.Build, Follow: m.Follow}
	if from.uid == "" {
		q.Tail = m.TailBytes
	} else if from.node == host.Id {
		q.Position = from.at
	}
	var r Log
	if host.Id == s.cfg.Backend.Status().Identity.ID {
		r, err = s.openLogs(ctx, q)
	} else {
		r, err = s.remoteLogs(ctx, host, q)
	}
	if errors.Is(err, fs.ErrNotExist) {
		what, follow := "no console log on %s yet: the VM has not been started there", "vm logs -f "
		if m.Build {
			what, follow = "no build log on %s, because it was not built there; builds of other hosts are copied", "vm logs --build -f "
		}
		err = apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "",
			fmt.Sprintf("the VM %s has "+what, vm.Name, host.Name),
			"wait for it with 'blixard "+follow+vm.Name+"', or see 'blixard vm explain "+vm.Name+"'")
	}
	return one, r, err
}

// logPosition is a position in the log of a VM on one host.
type logPosition struct {
	uid  string
	node uint64
	at   string // of Log.Position; empty: nothing was read yet
}

func (p logPosition) String() string { return fmt.Sprintf("%s/%d/%s", p.uid, p.node, p.at) }

func parseLogPosition(text string) (p logPosition, err error) {
	if text == "" {
		return p, nil
	}
	words := strings.SplitN(text, "/", 3)
	if len(words) == 3 && words[0] != "" {
		p.uid, p.at = words[0], words[2]
		if p.node, err = strconv.ParseUint(words[1], 10, 64); err == nil {
			return p, nil
		}
	}
	return p, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "position", fmt.Sprintf("%.100q is not a position", text), "use the position of the last answer")
}

// vmLog reads a log of a VM. The first Read finds and opens the log, which may take a while, and
// returns no data: then Position is that of the beginning.
type vmLog struct {
	s       vms
	request *blixardv1.StreamVMLogsRequest
	ctx     context.Context
	cancel  context.CancelFunc

	mu     sync.Mutex
	closed bool
	uid    string
	node   uint64
	log    Log
}

func (l *vmLog) Read(b []byte) (int, error) {
	if l.log != nil { // no lock needed: only Read sets it
		return l.log.Read(b)
	}
	one, log, err := l.s.findLogs(l.ctx, l.request)
	if err != nil {
		return 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.uid, l.node, l.log = one.VM.Uid, one.Node.Id, log
	if l.closed {
		log.Close()
	}
	return 0, nil
}

func (l *vmLog) Position() string {
	if l.log == nil {
		return ""
	}
	return logPosition{l.uid, l.node, l.log.Position()}.String()
}

// hasLeftHost reports whether the VM isn't on the host of this log any more.
func (l *vmLog) hasLeftHost(ctx context.Context) bool {
	l.mu.Lock()
	uid, node, open := l.uid, l.node, l.log != nil
	l.mu.Unlock()
	if !open {
		return false
	}
	one, err := l.s.findVM(ctx, l.request.Name, true)
	return isNotFound(err) || err == nil && (one.VM.Uid != uid || one.Node.GetId() != node)
}

func (l *vmLog) Close() error {
	l.cancel()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	if l.log != nil {
		return l.log.Close()
	}
	return nil
}

// checkHasLog rejects a VM that can't have the requested log.
func checkHasLog(vm *logv1.VM, host *logv1.Node, build bool) error {
	what := "so it has no console"
	if build {
		if vm.GetSpec().GetNixos() == nil && vm.GetSpec().GetFlake() == nil {
			return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "",
				fmt.Sprintf("nothing is built for the VM %s: it boots an image or runs a program", vm.Name),
				"'blixard vm logs "+vm.Name+"' shows its console")
		}
		what = "so nothing is built for it"
	}
	if host == nil {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "",
			fmt.Sprintf("the VM %s has no host, %s", vm.Name, what), "'blixard vm explain "+vm.Name+"' shows the reason")
	}
	return nil
}

// openLogs opens a log of this host. With q.Follow, the reader waits for a log that doesn't exist
// yet.
func (s *Server) openLogs(ctx context.Context, q LogQuery) (Log, error) {
	if s.cfg.Logs == nil {
		return nil, fs.ErrNotExist
	}
	r, err := s.cfg.Logs.Logs(ctx, q)
	if !q.Follow || !errors.Is(err, fs.ErrNotExist) {
		return r, err
	}
	ctx, cancel := context.WithCancel(ctx)
	return &waiting{open: func() (Log, error) { return s.cfg.Logs.Logs(ctx, q) }, ctx: ctx, cancel: cancel}, nil
}

// waiting is a Log whose Read polls until the log can be opened.
type waiting struct {
	open   func() (Log, error)
	ctx    context.Context
	cancel context.CancelFunc
	r      Log
}

func (w *waiting) Read(b []byte) (int, error) {
	for w.r == nil {
		r, err := w.open()
		if err == nil {
			w.r = r
			break
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return 0, err
		}
		select {
		case <-w.ctx.Done():
			return 0, w.ctx.Err()
		case <-time.After(200 * time.Millisecond):
		}
	}
	return w.r.Read(b)
}

func (w *waiting) Position() string {
	if w.r == nil {
		return ""
	}
	return w.r.Position()
}

// Close interrupts a Read by cancelling the context that open uses.
func (w *waiting) Close() error {
	w.cancel()
	return nil
}

// pumpStream sends what r yields until it ends, the client goes or the server stops. If r is a Log,
// each piece is sent with the position after it. beat, when set, is called every logsBeat.
func (s *Server) pumpStream(ctx context.Context, r io.ReadCloser, send func(b []byte, position string) error, beat func() error) error {
	type piece struct {
		b        []byte
		position string
		err      error
	}
	position := func() string { return "" }
	if log, ok := r.(Log); ok {
		position = log.Position
	}
	done := make(chan struct{})
	defer close(done)
	defer r.Close()
	pieces := make(chan piece)
	go func() {
		buf := make([]byte, 2*32<<10)
		for i := 0; ; i++ {
			// Two halves in turn: one is being sent while the other fills.
			half := buf[i%2*32<<10:][: 32<<10 : 32<<10]
			n, err := r.Read(half)
			select {
			case pieces <- piece{half[:n], position(), err}:
			case <-done:
				return
			}
			if err != nil {
				return
			}
		}
	}()
	ticker := time.NewTicker(logsBeat)
	defer ticker.Stop()
	sent := ""
	for {
		select {
		case p := <-pieces:
			if len(p.b) > 0 || p.position != sent {
				if err := send(p.b, p.position); err != nil {
					return err
				}
				sent = p.position
			}
			if p.err == io.EOF {
				return nil
			}
			if p.err != nil {
				return p.err
			}
		case <-ticker.C:
			if beat == nil {
				continue
			}
			if err := beat(); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		case <-s.stopping.Done():
			return s.stoppingError()
		}
	}
}
