package rpc

import (
	"context"
	"fmt"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

const (
	// watchBeat is the interval of heartbeats, each of which confirms that the server reaches a quorum.
	// quorumReadTimeout limits that check.
	watchBeat         = 5 * time.Second
	quorumReadTimeout = 4 * time.Second
	// watchPause is how long changes are batched before they are sent.
	watchPause = 50 * time.Millisecond
	// watchPiece is the largest number of items in one message.
	watchPiece = 500
)

// streamChanges sends what changed after a revision, and then every later change. pieces returns the
// messages of one step, and whether there is more in them than the revision. A message with the
// revision alone is sent every watchBeat.
func streamChanges[M any](ctx context.Context, s watchService, revision uint64, events bool, pieces func(after uint64, news cluster.News, view *cluster.State) (list []M, some bool), send func(M) error) error {
	view, err := s.readWithQuorum(ctx)
	if err != nil {
		return err
	}
	if revision > view.Revision() {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "revision",
			fmt.Sprintf("the cluster is at revision %d, and has not reached %d", view.Revision(), revision),
			"the revision is from another cluster, or from before a restore: begin with a List, or from 0")
	}
	after, beat := revision, time.Time{}
	for {
		changes, ok := view.Since(after, events)
		if !ok {
			return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_COMPACTED, "revision",
				fmt.Sprintf("some changes since revision %d are no longer kept", after), "begin again with a List, or from 0")
		}
		list, some := pieces(after, changes, view)
		if due := time.Since(beat) >= watchBeat; due || some {
			if due {
				beat = time.Now()
			}
			for _, p := range list {
				if err := send(p); err != nil {
					return err
				}
			}
		}
		after = view.Revision()
		if view, err = s.nextView(ctx, after, beat.Add(watchBeat)); err != nil {
			return err
		}
	}
}

// nextView returns the local state once its revision exceeds after. If nothing changes until beat,
// nextView returns the result of a linearizable read.
func (s watchService) nextView(ctx context.Context, after uint64, beat time.Time) (*cluster.State, error) {
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-time.After(watchPause):
	}
	wait, cancel := context.WithDeadline(ctx, beat)
	defer cancel()
	view, err := s.cfg.Backend.Await(wait, after)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case wait.Err() == nil && err == nil && view.Revision() > after:
		return view, nil
	}
	select { // Await may return slightly early
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-time.After(time.Until(beat)):
	}
	return s.readWithQuorum(ctx)
}

// readWithQuorum does a linearizable read, which proves that this server is up to date.
func (s watchService) readWithQuorum(ctx context.Context) (*cluster.State, error) {
	ctx, cancel := context.WithTimeout(ctx, quorumReadTimeout)
	defer cancel()
	return s.readState(ctx, false)
}
