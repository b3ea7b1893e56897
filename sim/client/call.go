package client

import (
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
)

// A Call is an operation as a step of a transcript.
type Call struct {
	Client int
	Verb   Verb
	Name   string
	Spec   *blixardv1.VMSpec
	// Command is the operation of an explorer; Name is its field.
	Command *logv1.Command
}

// Submit begins the operation of a call, and reports whether it did. A busy client queues the call.
func (p *Pool) Submit(call Call) bool {
	if call.Client < 1 || call.Client >= len(p.clients) {
		return false
	}
	c := p.clients[call.Client]
	if c.op != nil {
		c.queued = append(c.queued, call)
		return false
	}

	op := &Operation{Verb: call.Verb, Name: call.Name}
	if call.Spec != nil {
		op.Spec = proto.CloneOf(call.Spec)
	}
	if call.Command != nil {
		op.Command = proto.CloneOf(call.Command)
	}

	world.Emit(p.w, CallBegun{Call: call})
	c.beginOp(op, nil)
	return true
}
