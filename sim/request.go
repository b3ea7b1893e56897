package sim

import (
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
)

// An ask is one attempt of a client at one server.
type ask struct {
	server  *Machine
	request core.Request
	rand    *rand.Rand // draws the delays of the request and of its response
	// upload, if set, is sent to a host after the request has created its snapshot.
	upload *Upload
	// onArrival, if set, is called when a daemon receives the request.
	onArrival  func()
	onResponse func(outcome)
}

// outcome is the result of a request. A nil reply means that the connection broke.
type outcome struct {
	reply   *core.Reply
	applied uint64 // by the server that answers
}

// attemptTimeout is how long a server works on a request of a client.
const attemptTimeout = 4 * time.Second

// nextAttempt returns a new number for a request. No number is 0.
func (w *World) nextAttempt() uint64 {
	w.attempts++
	return w.attempts
}

// sendRequest delivers a request after a short delay.
func (w *World) sendRequest(a *ask) {
	w.push(event{at: w.now + uniformDelay(a.rand, 100*time.Microsecond, 2*time.Millisecond), kind: evAsk, ref: a})
}

// deliverRequest hands a request to its server's daemon now.
func (w *World) deliverRequest(a *ask) {
	d := a.server.daemon
	if d == nil {
		w.sendResponse(a, nil) // connection refused
		return
	}
	if a.onArrival != nil {
		a.onArrival()
	}
	w.runInline(event{kind: evRequest, m: a.server, life: d.life, ref: a})
}

func (w *World) sendResponse(a *ask, r *core.Reply) {
	after := uniformDelay(a.rand, 100*time.Microsecond, 2*time.Millisecond)
	o := outcome{reply: r}
	if d := a.server.daemon; r != nil && d != nil && d.node.State() != nil {
		o.applied = d.node.State().Revision()
	}
	w.push(event{at: w.now + after, kind: evAnswer, ref: func() { a.onResponse(o) }})
}

// request is an open client request at a server.
type request struct {
	ask      *ask
	in       core.Request
	accepted int64
}

// maxReplyDelay is how long after its timeout a request may be answered: a tick, and
// what a step may take.
const maxReplyDelay = 2 * time.Second

func (d *Daemon) acceptRequest(a *ask) {
	d.nextID++
	in := a.request
	in.ID = d.nextID
	if in.Command != nil {
		in.Command = proto.CloneOf(in.Command)
	}
	d.mutateRequest(&in)
	Emit(d.m.w, RequestAccepted{in.Command})
	d.waiting[in.ID] = &request{ask: a, in: in, accepted: d.m.w.now}
	// The node times by its own clock, which may be slow.
	due := int64(float64(in.Timeout)*1.2) + int64(maxReplyDelay)
	d.m.w.push(event{at: d.m.w.now + due, kind: evRequestEnd, m: d.m, life: d.life, n: in.ID})
	d.stepNode(in)
}

func (d *Daemon) sendReply(r core.Reply) {
	r = d.mutateReply(r)
	q := d.waiting[r.ID]
	if q == nil {
		d.m.w.failRun("a request is answered once", "%s answered request %d, which is not open", d.m.Name, r.ID)
		return
	}
	delete(d.waiting, r.ID)
	d.m.w.handleReply(d.m, q, r)
}

func (w *World) handleReply(m *Machine, q *request, r core.Reply) {
	w.endorse(m, q.in.Command, r.Response.GetNode())
	if up := r.Response.GetSnapshot(); q.ask.upload != nil && up != nil && m.daemon != nil {
		m.daemon.startUpload(q.ask, up)
		return
	}
	switch {
	case r.View != nil:
		m.hashState(r.View, false)
	case r.One != nil && m.daemon != nil: // read from the node's current state, unless the daemon has just crashed
		m.hashState(m.daemon.node.State(), false)
	}
	w.sendResponse(q.ask, &r)
}

// checkAnswered fails the run if a request is still open after its deadline, unless the daemon was
// paused.
func (d *Daemon) checkAnswered(id uint64) {
	q := d.waiting[id]
	if q == nil || d.m.w.pausedSince(d.m, q.accepted) {
		return
	}
	d.m.w.failRun("a request is answered in time", "%s did not answer request %d: %s", d.m.Name, id, describeEvent(q.in))
}
