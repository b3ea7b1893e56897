package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strconv"
	"strings"
	"sync"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// StreamVMLogs streams a log from the VM's host. The host is looked up in the local state, so that a console
// can be read without a quorum.
func (s vmService) StreamVMLogs(ctx context.Context, req *blixardv1.StreamVMLogsRequest, stream *connect.ServerStream[blixardv1.StreamVMLogsResponse]) error {
	send := func(data []byte, position string) error {
		return stream.Send(&blixardv1.StreamVMLogsResponse{Data: data, Position: position})
	}
	// An empty message opens the stream before any data exists. Later empty messages are heartbeats.
	if err := send(nil, ""); err != nil {
		return err
	}
	reading, cancel := context.WithCancel(ctx)
	log := &vmLog{service: s, request: req, ctx: reading, cancel: cancel}
	idle := false // nothing was sent since the last beat
	err := chunk.Pump(ctx, log, func(b []byte, position string) error {
		idle = false
		switch hasMarks := log.hasMarks(); {
		case hasMarks && !req.MarkStderr:
			b = abi.ReplaceMarks(b, "")
		case !hasMarks && req.MarkStderr:
			b = abi.ReplaceMarks(b, "\uFFFD")
		}
		return send(b, position)
	}, func() error {
		if req.Follow && idle && log.hasLeftHost(ctx) { // and all that was written there has been sent
			return errLogMoved
		}
		idle = true
		return send(nil, "")
	})
	if err != nil || !req.Follow || req.Build {
		return err
	}
	return s.endOfLogError(ctx, req.Name, log.uid)
}

// errLogMoved makes the client repeat the call, to continue at another host.
var errLogMoved = connect.NewError(connect.CodeUnavailable, errors.New("the VM has left the host of this log: repeat the call with the last position"))

// endOfLogError returns nil if the VM whose console was removed is deleted. Otherwise the VM has left its
// host, and has another console soon.
func (s vmService) endOfLogError(ctx context.Context, name, uid string) error {
	one, err := s.store.VM(ctx, name, false)
	switch {
	case isNotFound(err), err == nil && (one.VM.Uid != uid || one.VM.Deleting):
		return nil
	case err != nil:
		return err
	}
	return errLogMoved
}

// openLog returns the host of a log, and opens the log at the request's position. The error is
// io.EOF if the VM of that position was deleted.
func (s vmService) openLog(ctx context.Context, req *blixardv1.StreamVMLogsRequest) (*cluster.One, hostapi.Log, error) {
	from, err := parseLogPosition(req.Position)
	if err != nil {
		return nil, nil, err
	}
	isOtherVM := func(one *cluster.One) bool { return from.uid != "" && one.VM.Uid != from.uid }
	one, err := s.store.VM(ctx, req.Name, true)
	if err != nil || one.Node == nil || isOtherVM(one) {
		one, err = s.store.VM(ctx, req.Name, false)
	}
	switch {
	case from.uid != "" && isNotFound(err), err == nil && isOtherVM(one):
		return nil, nil, io.EOF
	case err != nil:
		return nil, nil, err
	}
	vm := one.VM
	host := one.Node
	if err := checkHasLog(vm, host, req.Build); err != nil {
		return nil, nil, err
	}
	q := &hostv1.ReadLogRequest{VmUid: vm.Uid, Build: req.Build, Follow: req.Follow, Timestamps: req.Timestamps}
	if from.uid == "" {
		q.TailBytes = req.TailBytes
	} else if from.node == host.Id {
		q.Position = from.at
	}
	r, err := s.hosts.OpenLog(ctx, host, q)
	if errors.Is(err, fs.ErrNotExist) {
		what := "no console log on %s yet: the VM has not been started there"
		follow := "logs -f "
		if req.Build {
			what = "no build log on %s, because it was not built there; builds of other hosts are copied"
			follow = "logs --build -f "
		}
		err = apierr.FailedPrecondition(
			fmt.Sprintf("the VM %s has "+what, vm.Name, host.Name),
			"wait for it with 'blixard "+follow+vm.Name+"', or see 'blixard vm explain "+vm.Name+"'")
	}
	return one, r, err
}

// logPosition is a position in the log of a VM on one host.
type logPosition struct {
	uid  string
	node uint64
	at   string // of hostapi.Log.Position; empty: nothing was read yet
}

func (p logPosition) String() string { return fmt.Sprintf("%s/%d/%s", p.uid, p.node, p.at) }

func parseLogPosition(text string) (p logPosition, err error) {
	if text == "" {
		return p, nil
	}
	fields := strings.SplitN(text, "/", 3)
	if len(fields) == 3 && fields[0] != "" {
		p.uid = fields[0]
		p.at = fields[2]
		p.node, err = strconv.ParseUint(fields[1], 10, 64)
		if err == nil {
			return p, nil
		}
	}
	return p, apierr.Invalid("position", fmt.Sprintf("%.100q is not a position", text), "use the position of the last response")
}

// vmLog reads a log of a VM. The first Read finds and opens the log, which may take a while, and
// returns no data: then Position is that of the beginning.
type vmLog struct {
	service vmService
	request *blixardv1.StreamVMLogsRequest
	ctx     context.Context
	cancel  context.CancelFunc

	mu     sync.Mutex
	closed bool
	uid    string
	node   uint64
	log    hostapi.Log
	marked bool // the log is that of a program, and marks its standard error
}

func (l *vmLog) hasMarks() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.marked
}

func (l *vmLog) Read(b []byte) (int, error) {
	if l.log != nil { // no lock needed: only Read sets it
		return l.log.Read(b)
	}
	one, log, err := l.service.openLog(l.ctx, l.request)
	if err != nil {
		return 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.uid = one.VM.Uid
	l.node = one.Node.Id
	l.log = log
	l.marked = one.VM.Spec.GetBoot().GetProgram() != nil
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
	uid := l.uid
	node := l.node
	open := l.log != nil
	l.mu.Unlock()
	if !open {
		return false
	}
	one, err := l.service.store.VM(ctx, l.request.Name, true)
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
			return apierr.FailedPrecondition(
				fmt.Sprintf("nothing is built for the VM %s: it boots an image or runs a program", vm.Name),
				"'blixard logs "+vm.Name+"' shows its console")
		}
		what = "so nothing is built for it"
	}
	if host == nil {
		return apierr.FailedPrecondition(
			fmt.Sprintf("the VM %s has no host, %s", vm.Name, what), "'blixard vm explain "+vm.Name+"' shows the reason")
	}
	return nil
}
