package frontend

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// Node is the node behind a server.
type Node interface {
	Status() core.Status
	// View and Recent are those of loop.Loop.
	View() *cluster.State
	Recent() *cluster.State
	// Ask returns the reply to a request. The server may serve other calls meanwhile.
	Ask(core.Request) core.Reply
}

// NoQuorum returns the reply of a node that can't answer.
func NoQuorum() core.Reply {
	refusal := &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_NO_QUORUM, Message: "no leader responds"}
	return core.Reply{Error: refusal, Response: &logv1.Response{Error: refusal}}
}

// A Moment is a node for which no time passes. Its commands change only a copy of the state.
type Moment struct {
	Self core.Status
	// Local answers the stale reads, and Current the others. Current is nil without a quorum. Both must be frozen
	// if the node gets a command.
	Local, Current *cluster.State
}

// Status returns Self.
func (m *Moment) Status() core.Status { return m.Self }

// View returns Local.
func (m *Moment) View() *cluster.State { return m.Local }

// Recent returns Local.
func (m *Moment) Recent() *cluster.State { return m.Local }

// Ask answers at once. A command replaces both states by a copy with its entry.
func (m *Moment) Ask(in core.Request) core.Reply {
	state := m.Current
	if in.Stale {
		state = m.Local
	}

	switch {
	case state == nil:
		return NoQuorum()
	case in.Command != nil:
		m.Current = state.Fork()
		m.Local = m.Current
		return core.Reply{Response: m.Current.Apply(state.Revision()+1, state.Meta().AppliedTerm, proto.CloneOf(in.Command))}
	case in.VM != "":
		return core.Reply{VMDetails: state.VMDetails(in.VM)}
	}
	return core.Reply{View: state}
}

// recorder is the backend.Node of a server. It belongs to the call that is running, and records its requests.
// Contexts are ignored, because they expire by the real clock.
type recorder struct {
	node Node
	call *Call
}

func (r *recorder) ask(in core.Request) core.Reply {
	running := *r
	reply := r.node.Ask(in)
	*r = running // other calls may have run
	return reply
}

func (r *recorder) reads() *Reads {
	if r.call.IsAdmitted {
		return &r.call.Handler
	}
	return &r.call.Gate
}

func (r *recorder) read(in core.Request) (core.Reply, error) {
	reply := r.ask(in)
	reads := r.reads()
	reads.State = cmp.Or(reply.View, reads.State)
	reads.VMDetails = cmp.Or(reply.VMDetails, reads.VMDetails)
	reads.IsLinearizable = reads.IsLinearizable || !in.Stale
	reads.HasFailed = reads.HasFailed || reply.Error != nil
	return reply, apierr.From(reply.Error)
}

func (r *recorder) Status() core.Status { return r.node.Status() }

func (r *recorder) Recent() *cluster.State {
	recent := r.node.Recent()
	if !r.call.IsAdmitted {
		r.call.Gate.State = recent
	}
	return recent
}

func (r *recorder) Read(_ context.Context, stale bool) (*cluster.State, error) {
	if view := r.node.View(); stale && view != nil {
		r.reads().State = view
		return view, nil
	}

	reply, err := r.read(core.Request{Stale: stale})
	return reply.View, err
}

func (r *recorder) readGuards(context.Context) (*cluster.State, error) {
	reply := core.Reply{View: r.node.View()}
	if reply.View == nil {
		reply = r.ask(core.Request{Stale: true})
	}
	r.call.Guards = Reads{State: reply.View, HasFailed: reply.Error != nil}
	return reply.View, apierr.From(reply.Error)
}

func (r *recorder) VMDetails(_ context.Context, name string, stale bool) (*cluster.VMDetails, error) {
	reply, err := r.read(core.Request{Stale: stale, VM: name})
	return reply.VMDetails, err
}

// Await ends each wait at once.
func (r *recorder) Await(context.Context, uint64) (*cluster.State, error) {
	return nil, context.DeadlineExceeded
}

func (r *recorder) Do(_ context.Context, cmds ...*logv1.Command) (responses []*logv1.Response, _ error) {
	for _, cmd := range cmds {
		responses = append(responses, r.ask(core.Request{Command: cmd}).Response)
	}

	r.call.Commands = append(r.call.Commands, cmds...)
	r.call.Responses = append(r.call.Responses, responses...)
	return responses, nil
}
