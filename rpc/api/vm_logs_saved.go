package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/tails"
	"github.com/blixard/blixard/vmm/bootspec"
)

// savedLog is the beginning of a stream with saved_tails.
type savedLog struct {
	responses []*blixardv1.StreamVMLogsResponse
	// isAll is set if no host can add to the responses now. Otherwise the log of the VM's host follows.
	isAll bool
}

// hostTimeout is how long a host may take to open a log, before its saved tail is shown instead. A host that is
// silent in the cluster may still respond to this server, so it gets a short chance too.
const (
	hostTimeout       = 10 * time.Second
	silentHostTimeout = time.Second
)

// sendSavedLog sends the tails that servers keep of a console, and returns savedLog.isAll.
func (s vmService) sendSavedLog(
	ctx context.Context, req *blixardv1.StreamVMLogsRequest, stream *connect.ServerStream[blixardv1.StreamVMLogsResponse],
) (isAll bool, err error) {
	read := func(ctx context.Context) (savedLog, error) { return s.readSavedLog(ctx, req) }
	beat := func() error { return stream.Send(&blixardv1.StreamVMLogsResponse{}) }
	saved, err := chunk.Await(ctx, read, beat)
	if err != nil {
		return false, err
	}

	for _, response := range saved.responses {
		if err := stream.Send(response); err != nil {
			return false, err
		}
	}
	return saved.isAll, nil
}

func (s vmService) readSavedLog(ctx context.Context, req *blixardv1.StreamVMLogsRequest) (savedLog, error) {
	vmName, container := bootspec.SplitName(req.Name)
	one, err := s.store.VM(ctx, vmName, backend.Stale)
	if isNotFound(err) {
		return savedLog{}, nil // the VM may be newer than the local state, and then has no tails
	}
	if err != nil {
		return savedLog{}, err
	}

	hostErr := s.probeLog(ctx, one, req.Name)
	if hostErr == nil && hasFirstPlacement(one.VM) {
		return savedLog{}, nil
	}

	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return savedLog{}, err
	}
	former, present := tails.Select(s.hosts.FindTails(ctx, view, one.VM.Uid, container), one.VM.Placement.GetIncarnation())

	var saved savedLog
	for _, tail := range former {
		response := tailResponse(req, one.VM, tail)
		response.SavedTail.Former = true
		response.Position = logPosition{uid: one.VM.Uid}.String()
		saved.responses = append(saved.responses, response)
	}

	if errors.Is(hostErr, errSilentHost) && present != nil {
		// If the host returns, its log continues exactly after the tail.
		response := tailResponse(req, one.VM, *present)
		response.Position = logPosition{uid: one.VM.Uid, node: one.Node.GetId(), at: present.Position}.String()
		return savedLog{responses: append(saved.responses, response), isAll: true}, nil
	}

	hasNotStartedAgain := apierr.Code(hostErr) == logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	saved.isAll = hasNotStartedAgain && len(former) > 0
	return saved, nil
}

var errSilentHost = errors.New("the host does not respond")

// probeLog returns nil if the host of a VM can show the log with a name now, errSilentHost, or another reason.
func (s vmService) probeLog(ctx context.Context, one *cluster.VMDetails, name string) error {
	const isBuild = false
	if err := checkHasLog(one.VM, one.Node, isBuild); err != nil {
		return err
	}

	timeout := hostTimeout
	if s.hosts.IsSilent(one.Node) {
		timeout = silentHostTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	_, log, err := s.openLog(ctx, &blixardv1.StreamVMLogsRequest{Name: name, TailBytes: 1})
	if err == nil {
		_ = log.Close() // nothing was read
		return nil
	}
	isUnavailable := apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_NO_QUORUM
	if isUnavailable || ctx.Err() != nil {
		return errSilentHost
	}
	return err
}

// hasFirstPlacement reports whether the entry that has created a VM has also placed it, so that it has no former host.
func hasFirstPlacement(vm *logv1.VM) bool {
	placed := vm.Placement.GetIncarnation()
	return vm.Uid == fmt.Sprintf("%d-%d", placed.GetGeneration(), placed.GetIndex())
}

// tailResponse returns a tail in the form that a request asks for, without a position.
func tailResponse(req *blixardv1.StreamVMLogsRequest, vm *logv1.VM, tail tails.Tail) *blixardv1.StreamVMLogsResponse {
	data := bytes.Clone(tail.Data)
	if req.TailBytes != 0 {
		data = tails.Trim(data, int(min(req.TailBytes, tails.OutputBytes)))
	}
	if !req.Timestamps {
		data = tails.WithoutStamps(data)
	}
	if len(data) > 0 && !bytes.HasSuffix(data, []byte("\n")) {
		data = append(data, '\n')
	}

	return &blixardv1.StreamVMLogsResponse{
		Data:      convertMarks(data, bootspec.HasPrograms(vm.Spec.GetBoot()), req.MarkStderr),
		SavedTail: &blixardv1.SavedTail{Node: tail.Node, SaveTime: timestamppb.New(time.Unix(0, tail.SavedAt))},
	}
}
