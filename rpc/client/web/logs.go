package web

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	maxLogs = 64
	// logRetryPause is the time after which a log that has ended, or could not be opened, is requested again.
	logRetryPause = 2 * time.Second
)

func (s *service) FollowLogs(ctx context.Context, req *webv1.FollowLogsRequest, to *connect.ServerStream[webv1.FollowLogsResponse]) error {
	if len(req.Logs) > maxLogs {
		return connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("%d logs are more than the limit of %d", len(req.Logs), maxLogs))
	}

	var mu sync.Mutex
	send := func(res *webv1.FollowLogsResponse) {
		mu.Lock()
		defer mu.Unlock()
		_ = to.Send(res) // fails only if the page has left, which also ends ctx
	}

	var followers sync.WaitGroup
	for _, log := range req.Logs {
		followers.Go(func() { s.followLog(ctx, log, send) })
	}
	followers.Wait()
	return nil
}

// followLog sends one log until ctx ends. It outlasts each error, because the VM may get a host or its first output later.
func (s *service) followLog(ctx context.Context, req *blixardv1.StreamVMLogsRequest, send func(*webv1.FollowLogsResponse)) {
	for {
		err := s.Client.FollowLogs(ctx, req, func(part *blixardv1.StreamVMLogsResponse) error {
			// The next attempt must not repeat this part.
			req.Position = cmp.Or(part.Position, req.Position)
			if part.SavedTail != nil {
				req.SavedTails = false
			}

			send(&webv1.FollowLogsResponse{Name: req.Name, Part: part})
			return nil
		})
		if err != nil {
			problem := cmp.Or(client.ErrorDetail(err).GetMessage(), "the cluster does not respond")
			send(&webv1.FollowLogsResponse{Name: req.Name, Problem: problem})
		}

		if !ctxtime.Sleep(ctx, logRetryPause) {
			return
		}
	}
}
