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
	"github.com/blixard/blixard/core/record"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/abi"
)

// StreamVMLogs streams a log from the VM's host. The host is looked up in the local state, so that a console
// can be read without a quorum.
func (s vmService) StreamVMLogs(
	ctx context.Context, req *blixardv1.StreamVMLogsRequest, stream *connect.ServerStream[blixardv1.StreamVMLogsResponse],
) error {
	send := func(data []byte, position string) error {
		return stream.Send(&blixardv1.StreamVMLogsResponse{Data: data, Position: position})
	}

	// An empty message opens the stream before any data exists. Later empty messages are heartbeats.
	if err := send(nil, ""); err != nil {
		return err
	}

	if req.SavedTails && !req.Build && req.Position == "" {
		isAll, err := s.sendSavedLog(ctx, req, stream)
		switch {
		case err != nil:
			return err
		case isAll && req.Follow:
			return errLogPaused
		case isAll:
			return nil
		}
	}

	reading, cancel := context.WithCancel(ctx)
	log := &vmLog{service: s, request: req, ctx: reading, cancel: cancel}
	idle := false // nothing was sent since the last beat
	sendData := func(data []byte, position string) error {
		idle = false
		return send(convertMarks(data, log.hasMarks(), req.MarkStderr), position)
	}
	beat := func() error {
		// The log of a former host is left only when it is idle, so that all of its data has been sent.
		mayLeave := req.Follow && idle
		if mayLeave && log.hasLeftHost(ctx) {
			return errLogMoved
		}
		idle = true
		return send(nil, "")
	}
	if err := chunk.Pump(ctx, log, sendData, beat); err != nil {
		return err
	}

	followsConsole := req.Follow && !req.Build
	if !followsConsole {
		return nil
	}
	vmName, _ := bootspec.SplitName(req.Name)
	return s.endOfLogError(ctx, vmName, log.uid)
}

// errLogMoved makes the client repeat the call, to continue at another host.
var errLogMoved = connect.NewError(connect.CodeUnavailable, errors.New("the VM has left the host of this log: repeat the call with the last position"))

// errLogPaused makes the client repeat the call until the VM has a host that responds.
var errLogPaused = connect.NewError(connect.CodeUnavailable, errors.New("no host can show the log now: repeat the call with the last position"))

// endOfLogError returns nil if the VM whose console was removed is deleted. Otherwise the VM has left its
// host, and has another console soon.
func (s vmService) endOfLogError(ctx context.Context, name, uid string) error {
	one, err := s.store.VM(ctx, name, backend.Linearizable)
	switch {
	case isNotFound(err):
		return nil
	case err != nil:
		return err
	case one.VM.Uid != uid, one.VM.Deleting:
		return nil
	}
	return errLogMoved
}

// openLog returns the host of a log, and opens the log at the request's position. The error is
// io.EOF if the VM of that position was deleted.
func (s vmService) openLog(ctx context.Context, req *blixardv1.StreamVMLogsRequest) (*cluster.VMDetails, hostapi.Log, error) {
	from, err := parseLogPosition(req.Position)
	if err != nil {
		return nil, nil, err
	}
	vmName, container := bootspec.SplitName(req.Name)
	one, err := s.findLogOwner(ctx, vmName, from.uid)
	if err != nil {
		return nil, nil, err
	}
	if err := apierr.From(record.CheckContainer(one.VM, container)); err != nil {
		return nil, nil, err
	}
	// Nix quotes the lines of a module in which it finds an error.
	if err := gate.RequireWholeVM(ctx, one.Project, one.IsGuarded); err != nil && req.Build {
		return nil, nil, err
	}
	host := one.Node
	if err := checkHasLog(one.VM, host, req.Build); err != nil {
		return nil, nil, err
	}

	// A position is valid only on its own host. The log of another host is read from its beginning.
	query := &hostv1.ReadLogRequest{VmUid: one.VM.Uid, Container: container, Build: req.Build, Follow: req.Follow, Timestamps: req.Timestamps}
	if from.uid == "" {
		query.TailBytes = req.TailBytes
	} else if from.node == host.Id {
		query.Position = from.at
	}

	log, err := s.hosts.OpenLog(ctx, host, query)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, errNoLog(req.Name, host.Name, req.Build)
	}
	return one, log, err
}

// findLogOwner returns the VM with a name. If uid is not empty, the error is io.EOF unless the VM exists and has that uid.
func (s vmService) findLogOwner(ctx context.Context, name, uid string) (*cluster.VMDetails, error) {
	one, err := s.store.VM(ctx, name, backend.Stale)
	isFound := err == nil && one.Node != nil && matchesFilter(one.VM.Uid, uid)
	if isFound {
		return one, nil
	}

	// The local state may lag.
	one, err = s.store.VM(ctx, name, backend.Linearizable)
	switch {
	case uid != "" && isNotFound(err):
		return nil, io.EOF
	case err != nil:
		return nil, err
	case !matchesFilter(one.VM.Uid, uid):
		return nil, io.EOF
	}
	return one, nil
}

// errNoLog returns the error for a host without the console log or the build log of a VM.
func errNoLog(vm, host string, build bool) error {
	message := fmt.Sprintf("the VM %s has no console log on %s yet: the VM has not been started there", vm, host)
	follow := "blixard logs -f " + vm
	if build {
		message = fmt.Sprintf("the VM %s has no build log on %s, because it was not built there; builds of other hosts are copied", vm, host)
		follow = "blixard logs --build -f " + vm
	}
	wholeVM, _ := bootspec.SplitName(vm)
	return apierr.FailedPrecondition(message, "wait for it with '"+follow+"', or see 'blixard vm explain "+wholeVM+"'")
}

// logPosition is a position in the log of a VM on one host.
type logPosition struct {
	uid  string
	node uint64
	at   string // of hostapi.Log.Position; empty: nothing was read yet
}

func (p logPosition) String() string { return fmt.Sprintf("%s/%d/%s", p.uid, p.node, p.at) }

// parseLogPosition parses the result of logPosition.String, or "".
func parseLogPosition(text string) (logPosition, error) {
	if text == "" {
		return logPosition{}, nil
	}

	uid, rest, _ := strings.Cut(text, "/")
	nodeText, at, isComplete := strings.Cut(rest, "/")
	node, err := strconv.ParseUint(nodeText, 10, 64)
	if uid == "" || !isComplete || err != nil {
		return logPosition{}, apierr.Invalid("position", fmt.Sprintf("%.100q is not a position", text), "use the position of the last response")
	}
	return logPosition{uid: uid, node: node, at: at}, nil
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

// convertMarks returns data with marks of standard error only if the client has asked for them. In a log without
// marks, bytes that look like one are replaced, so that the client can't misread them.
func convertMarks(data []byte, hasMarks, wantsMarks bool) []byte {
	switch {
	case hasMarks && !wantsMarks:
		return abi.ReplaceMarks(data, "")
	case !hasMarks && wantsMarks:
		return abi.ReplaceMarks(data, "\uFFFD")
	}
	return data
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
	l.marked = bootspec.HasPrograms(one.VM.Spec.GetBoot())
	if l.closed {
		_ = log.Close() // Close was called while the log was being opened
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

	vmName, _ := bootspec.SplitName(l.request.Name)
	one, err := l.service.store.VM(ctx, vmName, backend.Stale)
	if err != nil {
		return isNotFound(err)
	}
	return one.VM.Uid != uid || one.Node.GetId() != node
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
	consequence := "so it has no console"
	if build {
		if vm.GetSpec().GetNixos() == nil && vm.GetSpec().GetFlake() == nil {
			return apierr.FailedPrecondition(
				fmt.Sprintf("nothing is built for the VM %s: it boots an image or runs a program", vm.Name),
				"'blixard logs "+vm.Name+"' shows its console")
		}
		consequence = "so nothing is built for it"
	}

	if host == nil {
		return apierr.FailedPrecondition(
			fmt.Sprintf("the VM %s has no host, %s", vm.Name, consequence), "'blixard vm explain "+vm.Name+"' shows the reason")
	}
	return nil
}
