package world

import (
	"math/rand/v2"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world/frontend"
)

// A Request is one attempt of a client at one server.
type Request struct {
	Server *Machine
	Input  core.Request
	// Call, if set, is Input as a call of the public API, which the real gate and handlers serve: see api.go.
	Call *frontend.Call
	Rand *rand.Rand // draws the delays of the request and of its response
	// OnArrival, if set, is called when a daemon receives the request.
	OnArrival  func()
	OnResponse func(Response)
}

// Response is the result of a request. A nil reply means that the connection broke.
type Response struct {
	Reply   *core.Reply
	Applied uint64 // by the server that answers
}

// AttemptTimeout is how long a server works on a request of a client.
const AttemptTimeout = 4 * time.Second

// NextAttempt returns a new number for a request. No number is 0.
func (w *World) NextAttempt() uint64 {
	w.attempts++
	return w.attempts
}

// SendRequest delivers a request after a short delay.
func (w *World) SendRequest(request *Request) {
	w.push(queued{at: w.Now + request.drawDelay(), kind: evDeliver, ref: request})
}

// drawDelay returns how many nanoseconds the request, or its response, travels.
func (r *Request) drawDelay() int64 {
	return chance.Uniform(r.Rand, 100*time.Microsecond, 2*time.Millisecond)
}

// DeliverRequest hands a request to its server's daemon now.
func (w *World) DeliverRequest(request *Request) {
	d := request.Server.Daemon
	if d == nil {
		w.sendResponse(request, nil) // connection refused
		return
	}

	if request.OnArrival != nil {
		request.OnArrival()
	}
	w.runInline(queued{kind: evRequest, m: request.Server, owner: d.PID, ref: request})
}

func (w *World) sendResponse(request *Request, reply *core.Reply) {
	after := request.drawDelay()
	response := Response{Reply: reply}
	if d := request.Server.Daemon; reply != nil && d != nil && d.Node.State() != nil {
		response.Applied = d.Node.State().Revision()
	}
	w.push(queued{at: w.Now + after, kind: evResponse, ref: func() { request.OnResponse(response) }})
}

// openRequest is an open client request at a server.
type openRequest struct {
	answer func(*core.Reply) // gets nil if the daemon ends
	in     core.Request
	// deadline is the BOOTTIME at which the request times out, or 0 while it waits in the inbox.
	deadline int64
}

// replyCheckInterval is the time between the checks of a request that is open after its timeout.
const replyCheckInterval = 2 * time.Second

// acceptRequest passes a request to the daemon's API, or else directly to its node.
func (d *Daemon) acceptRequest(request *Request) {
	if request.Call != nil && d.Node.State() != nil {
		d.serveCall(request)
	} else {
		d.bypassAPI(request)
	}
}

func (d *Daemon) bypassAPI(request *Request) {
	d.askNode(request.Input, func(reply *core.Reply) { d.Machine.w.sendResponse(request, reply) })
}

// askNode gives the node a request, and calls answer once: with the reply, or with nil if the daemon ends.
func (d *Daemon) askNode(in core.Request, answer func(*core.Reply)) {
	w := d.Machine.w
	d.nextID++
	in.ID = d.nextID
	if in.Command != nil {
		in.Command = proto.CloneOf(in.Command)
	}
	d.mutateRequest(&in)
	Emit(w, RequestAccepted{in.Command})
	d.waiting[in.ID] = &openRequest{answer: answer, in: in}

	// The node times by its own clock, which may be slow.
	due := int64(float64(in.Timeout)*1.2) + int64(replyCheckInterval)
	w.push(queued{at: w.Now + due, kind: evRequestEnd, m: d.Machine, owner: d.PID, n: in.ID})
	d.stepNode(in)
}

func (d *Daemon) sendReply(reply core.Reply) {
	request := d.waiting[reply.ID]
	if request == nil {
		d.Machine.w.FailRun("a request is answered once", "%s answered request %d, which is not open", d.Machine.Name, reply.ID)
		return
	}

	delete(d.waiting, reply.ID)
	d.Machine.w.handleReply(d.Machine, request, reply)
}

func (w *World) handleReply(m *Machine, request *openRequest, reply core.Reply) {
	w.endorse(m, request.in.Command, reply.Response.GetNode())
	switch {
	case reply.View != nil:
		m.hashState(reply.View, false)
	case reply.VMDetails != nil && m.Daemon != nil: // read from the node's current state, unless the daemon has just crashed
		m.hashState(m.Daemon.Node.State(), false)
	}
	request.answer(&reply)
}

// timeRequests records the times of the steps that checkAnswered compares.
func (d *Daemon) timeRequests(in core.Input) {
	switch in := in.(type) {
	case core.Tick:
		d.tickedAt = d.StepTime()
	case core.Request:
		if request := d.waiting[in.ID]; request != nil {
			request.deadline = d.StepTime() + in.Timeout
		}
	}
}

// checkAnswered fails the run if a request has outlasted the first tick after its deadline. A daemon that was paused or
// is busy may still wait for that tick, and is then checked again.
func (d *Daemon) checkAnswered(id uint64) {
	w := d.Machine.w
	request := d.waiting[id]
	if request == nil {
		return
	}

	isInInbox := request.deadline == 0 && d.isBusy
	if isInInbox || d.tickedAt <= request.deadline {
		w.push(queued{at: w.Now + int64(replyCheckInterval), kind: evRequestEnd, m: d.Machine, owner: d.PID, n: id})
		return
	}
	w.FailRun("a request is answered in time", "%s did not answer request %d: %s", d.Machine.Name, id, trace.Describe(request.in))
}
