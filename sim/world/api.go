package world

import (
	"iter"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/seed/clock"
	"github.com/blixard/blixard/sim/world/frontend"
)

// A daemon serves a call of the public API with the real gate and handlers. They run as a coroutine, which yields each
// request for the node and continues with the reply. So only one of the world and a handler runs at any time.

// CallEnded has a call whose handler has returned.
type CallEnded struct {
	Daemon *Daemon
	Call   *frontend.Call
}

func (CallEnded) isEvent() {}

// servedCall is a call in progress, and the frontend.Node of its handler.
type servedCall struct {
	daemon   *Daemon
	request  *Request
	call     frontend.Call
	deadline int64

	next  func() (core.Request, bool)
	stop  func()
	yield func(core.Request) bool

	reply  *core.Reply // to the last request of the handler
	result *core.Reply // to the request that the client has meant
}

// TrialAPI returns a server that belongs to no daemon, for calls to a frontend.Moment.
func (w *World) TrialAPI() *frontend.Server {
	if w.trialAPI == nil {
		w.trialAPI = w.newAPI()
	}
	return w.trialAPI
}

func (w *World) newAPI() *frontend.Server {
	return frontend.NewServer(func() time.Time { return time.Unix(0, clock.Epoch+w.Now) })
}

// Moment returns the daemon's node as it is now, with its own state as the current one. It is valid until the next step.
func (d *Daemon) Moment() *frontend.Moment {
	state := d.Node.State()
	return &frontend.Moment{Self: d.Node.Status().At(d.Machine.BootTime()), Local: state, Current: state}
}

func (d *Daemon) serveCall(request *Request) {
	w := d.Machine.w
	if d.api == nil {
		d.api = w.newAPI()
	}

	s := &servedCall{daemon: d, request: request, call: *request.Call, deadline: w.Now + request.Input.Timeout}
	s.next, s.stop = iter.Pull(func(yield func(core.Request) bool) {
		s.yield = yield
		d.api.Serve(s, &s.call)
	})
	w.openCalls[s] = true
	s.resume()
}

// resume runs the handler until it waits for the node, or returns.
func (s *servedCall) resume() {
	w := s.daemon.Machine.w
	in, isWaiting := s.next()
	if !isWaiting {
		s.finish()
		return
	}

	// The node gets the client's own command, so that all checkers judge by what the client has meant. The checker "api"
	// requires that the handler's command is the same.
	meant := s.request.Input
	if in.Command != nil {
		in.Command = meant.Command
	}
	isFirstRead := meant.Command == nil && s.call.IsAdmitted && s.result == nil
	isResult := in.Command != nil || isFirstRead

	in.Timeout = max(s.deadline-w.Now, int64(time.Millisecond))
	s.daemon.askNode(in, func(reply *core.Reply) {
		if reply == nil {
			s.close()
			w.sendResponse(s.request, nil)
			return
		}

		s.reply = reply
		if isResult {
			s.result = reply
		}
		s.resume()
	})
}

func (s *servedCall) finish() {
	w := s.daemon.Machine.w
	s.close()
	w.CountEvent("APICall")
	Emit(w, CallEnded{s.daemon, &s.call})

	if s.result != nil || connect.CodeOf(s.call.Err) == connect.CodeUnavailable {
		w.sendResponse(s.request, s.result)
		return
	}

	// The API has refused the call, and the checker has judged that. A server with an older state might have let it
	// pass, so Apply must not depend on the refusal, and gets the request too.
	s.daemon.bypassAPI(s.request)
}

// close ends the coroutine. A handler that still waits gets an error.
func (s *servedCall) close() {
	s.stop()
	delete(s.daemon.Machine.w.openCalls, s)
}

func (s *servedCall) Status() core.Status { return s.daemon.Node.Status() }

func (s *servedCall) Recent() *cluster.State { return s.daemon.Loop.Recent() }

func (s *servedCall) View() *cluster.State { return s.daemon.Loop.View() }

func (s *servedCall) Ask(in core.Request) core.Reply {
	if !s.yield(in) {
		return frontend.NoQuorum()
	}
	return *s.reply
}
