package hostapi

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/tails"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// This file makes the calls for package tails, which has the model and the rules.

const (
	// tailsBudget is the memory of a server for tails, in bytes.
	tailsBudget = 128 << 20
	// tailsRound is the pause between two rounds of a tails.Sender.
	tailsRound = time.Second
	// tailsSweep is how long the tails of a deleted VM may stay in memory. No request reaches them meanwhile.
	tailsSweep = 30 * time.Second
	// tailsTimeout limits a call to a keeper.
	tailsTimeout = 3 * time.Second
)

// keptTails are the tails that this server keeps.
type keptTails struct {
	mu    sync.Mutex
	store *tails.Store
}

func (k *keptTails) list(uid, container string) []tails.Tail {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.store.List(uid, container)
}

func (k *keptTails) save(view *cluster.State, sender uint64, update tails.Update) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.store.Save(view, sender, update, time.Now().UnixNano())
}

func (s service) SaveTails(ctx context.Context, req *hostv1.SaveTailsRequest) (*hostv1.SaveTailsResponse, error) {
	if !s.store.Identity().Server {
		return nil, apierr.FailedPrecondition("only servers keep the output of other hosts", "")
	}
	if n := len(req.Updates); n > tails.MaxUpdates {
		return nil, apierr.Invalid("updates", fmt.Sprintf("%d updates are too many", n), fmt.Sprintf("send at most %d", tails.MaxUpdates))
	}
	view, err := s.recentState(ctx)
	if err != nil {
		return nil, err
	}

	sender := gate.CallerOf(ctx).Node.GetId()
	resp := &hostv1.SaveTailsResponse{}
	isSeen := map[string]bool{}
	for _, u := range req.Updates {
		// A small update costs a copy of its tail, so repeated ones would multiply the work of a call.
		name := bootspec.JoinName(u.VmUid, u.Container)
		if isSeen[name] {
			return nil, apierr.Invalid("updates", fmt.Sprintf("the log %.100q has two updates", name), "send one for each log")
		}
		isSeen[name] = true

		update := tails.Update{UID: u.VmUid, Container: u.Container, Incarnation: u.Incarnation, After: u.After, Data: u.Data, Position: u.Position}
		resp.Saved = append(resp.Saved, s.tails.save(view, sender, update))
	}
	return resp, nil
}

// recentState returns a local state, if possible without a step of the node.
func (s service) recentState(ctx context.Context) (*cluster.State, error) {
	if view := s.store.Recent(); view != nil {
		return view, nil
	}
	return s.store.State(ctx, staleRead)
}

func (s service) ListTails(_ context.Context, req *hostv1.ListTailsRequest) (*hostv1.ListTailsResponse, error) {
	resp := &hostv1.ListTailsResponse{}
	for _, tail := range s.tails.list(req.VmUid, req.Container) {
		resp.Tails = append(resp.Tails, &hostv1.Tail{
			Incarnation: tail.Incarnation,
			Node:        tail.Node,
			Data:        tail.Data,
			Position:    tail.Position,
			SaveTime:    timestamppb.New(time.Unix(0, tail.SavedAt)),
		})
	}
	return resp, nil
}

// SweepTails forgets the tails of deleted VMs until ctx ends. Then it forgets all, because the node may join another
// cluster, which has the same uids.
func (c *Client) SweepTails(ctx context.Context) {
	for ctxtime.Sleep(ctx, tailsSweep) {
		if view, err := c.store.State(ctx, staleRead); err == nil {
			c.tails.mu.Lock()
			c.tails.store.Sweep(view)
			c.tails.mu.Unlock()
		}
	}

	c.tails.mu.Lock()
	defer c.tails.mu.Unlock()
	c.tails.store = tails.NewStore(tailsBudget)
}

// SendTails sends the output of the VMs on this host, which has the id self, to their keepers until ctx ends.
func (c *Client) SendTails(ctx context.Context, self uint64, source tails.Source) {
	sender := tails.NewSender(self, source)
	for ctxtime.Sleep(ctx, tailsRound) {
		batches := sender.NextRound(c.store.Status().Servers)
		saved := make([][]bool, len(batches))
		var calls sync.WaitGroup
		for i, batch := range batches {
			calls.Go(func() { saved[i] = c.saveTails(ctx, batch) })
		}
		calls.Wait()

		for i, batch := range batches {
			sender.Finish(batch, saved[i])
		}
	}
}

// saveTails returns nil if the keeper does not respond.
func (c *Client) saveTails(ctx context.Context, batch tails.Batch) []bool {
	req := &hostv1.SaveTailsRequest{}
	for _, u := range batch.Updates {
		update := &hostv1.TailUpdate{VmUid: u.UID, Container: u.Container, Incarnation: u.Incarnation, After: u.After, Data: u.Data, Position: u.Position}
		req.Updates = append(req.Updates, update)
	}

	ctx, cancel := context.WithTimeout(ctx, tailsTimeout)
	defer cancel()
	resp, _ := c.service(batch.Keeper.Address, noObject).SaveTails(ctx, req) // the sender tries another keeper
	return resp.GetSaved()
}

// FindTails returns the tails of a log from all its keepers that respond, for tails.Select.
func (c *Client) FindTails(ctx context.Context, view *cluster.State, uid, container string) []tails.Tail {
	ctx, cancel := context.WithTimeout(ctx, tailsTimeout)
	defer cancel()

	keepers := tails.Keepers(uid, slices.Collect(view.Servers))
	found := make([][]tails.Tail, len(keepers))
	var calls sync.WaitGroup
	for i, keeper := range keepers {
		if !c.IsSilent(keeper) {
			calls.Go(func() { found[i] = c.listTails(ctx, keeper, uid, container) })
		}
	}
	calls.Wait()
	return slices.Concat(found...)
}

func (c *Client) listTails(ctx context.Context, keeper *logv1.Node, uid, container string) (list []tails.Tail) {
	if c.isSelf(keeper) {
		return c.tails.list(uid, container)
	}

	req := &hostv1.ListTailsRequest{VmUid: uid, Container: container}
	resp, _ := c.service(keeper.Address, noObject).ListTails(ctx, req) // the log itself must stay readable without a keeper
	for _, t := range resp.GetTails() {
		list = append(list, tails.Tail{Incarnation: t.Incarnation, Node: t.Node, Data: t.Data, Position: t.Position, SavedAt: t.SaveTime.AsTime().UnixNano()})
	}
	return list
}
