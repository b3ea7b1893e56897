package daemon

import (
	"context"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// The daemon implements backend.Node by delegating to its node.

var errNoCluster = &apierr.Refusal{Detail: &logv1.Error{
	Code:    logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION,
	Message: "this node is not in a cluster",
	Advice:  "run 'blixard cluster init' to create a cluster, or 'blixard cluster join TOKEN' to join one",
}}

// The values of the argument stale of Read.
const (
	staleRead   = true // from the local copy of the state, which needs no quorum
	currentRead = false
)

func (d *daemon) Do(ctx context.Context, cmds ...*logv1.Command) ([]*logv1.Response, error) {
	live := d.live.Load()
	if live == nil {
		return nil, d.errNoNode()
	}
	if d.leaving.Load() {
		return nil, errLeaving
	}

	requests := make([]core.Request, len(cmds))
	for i, cmd := range cmds {
		requests[i].Command = cmd
	}
	responses := make([]*logv1.Response, len(cmds))
	err := live.sendRequests(ctx, live.loop, requests, func(i int, reply core.Reply) { responses[i] = reply.Response })
	return responses, err
}

func (d *daemon) Read(ctx context.Context, stale bool) (*cluster.State, error) {
	live := d.live.Load()
	if live == nil {
		return nil, d.errNoNode()
	}

	if view := live.loop.View(); stale && view != nil {
		return view, nil
	}

	reply, err := live.callNode(ctx, live.loop, core.Request{Stale: stale})
	return reply.View, err
}

func (d *daemon) Recent() *cluster.State {
	if live := d.live.Load(); live != nil {
		return live.loop.Recent()
	}
	return nil
}

func (d *daemon) VMDetails(ctx context.Context, name string, stale bool) (*cluster.VMDetails, error) {
	live := d.live.Load()
	if live == nil {
		return nil, d.errNoNode()
	}
	reply, err := live.callNode(ctx, live.loop, core.Request{Stale: stale, VM: name})
	return reply.VMDetails, err
}

func (d *daemon) Await(ctx context.Context, after uint64) (*cluster.State, error) {
	live := d.live.Load()
	if live == nil {
		return nil, d.errNoNode()
	}
	reply, err := live.callNode(ctx, live.loop, core.Request{After: after})
	return reply.View, err
}

func (d *daemon) Status() core.Status {
	if st := d.behind.Load(); st != nil {
		return *st
	}
	live := d.live.Load()
	if live == nil {
		d.selfMu.Lock()
		defer d.selfMu.Unlock()
		return core.Status{Identity: d.self, JoinProblem: d.joinProblem.Load()}
	}

	// Each request asks several times, and reading BOOTTIME is a system call, which a server does not need.
	status := live.loop.status.Load()
	if status.LeaderAskedAt == 0 {
		return *status
	}
	return status.At(bootClock{}.Now())
}
