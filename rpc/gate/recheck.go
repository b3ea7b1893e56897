package gate

import (
	"context"
	"net/http"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// recheckEvery is how often the right to an open request is checked again.
const recheckEvery = 2 * time.Second

// openRequest is a request whose handler runs.
type openRequest struct {
	gate   *Gate
	ctx    context.Context
	cancel context.CancelCauseFunc
	w      http.ResponseWriter
	r      *http.Request

	// mu is held during a check, and guards the fields below.
	mu     sync.Mutex
	caller Caller
	timer  *time.Timer
}

// watchRight returns a context that ends when the caller loses the right to its request, so that a stream does
// not outlast the removal of its user. apierr.Cause returns the reason. The handler must call stop before it returns.
func (g *Gate) watchRight(parent context.Context, w http.ResponseWriter, r *http.Request) (ctx context.Context, stop func()) {
	path := r.URL.Path
	if CallerOf(parent).Local && localProcedures[path] && IsPublic(path) { // these calls replace the state that has allowed them
		return parent, func() {}
	}

	ctx, cancel := context.WithCancelCause(parent)
	request := &openRequest{gate: g, ctx: ctx, cancel: cancel, w: w, r: r, caller: CallerOf(parent)}
	request.caller.wasAdmitted = true

	// Most requests end before the first check, so they need only a timer, and no goroutine.
	request.mu.Lock()
	defer request.mu.Unlock()
	request.timer = time.AfterFunc(recheckEvery, request.check)
	g.open.Store(request, nil)
	return ctx, request.stop
}

// EndRevokedRequests checks each open request now, and ends those whose callers have lost their right.
func (g *Gate) EndRevokedRequests() {
	for request := range g.open.Range {
		request.(*openRequest).check()
	}
}

// check ends the request after a denial. Other errors leave the request open, because they are not a decision.
func (o *openRequest) check() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.ctx.Err() != nil {
		return
	}

	err := o.gate.recheckRight(o.ctx, &o.caller, o.r.URL.Path)
	if !apierr.IsDenial(err) {
		o.timer.Reset(recheckEvery)
		return
	}

	detail, _ := apierr.Refused(err)
	o.cancel(apierr.PermissionDenied("permission denied while the request was open: "+detail.Message, detail.Advice))
	interruptHandler(o.w, o.r)
}

// stop ends the checks. It waits for a running one, which must not use w after the handler has returned.
func (o *openRequest) stop() {
	o.cancel(nil)
	o.gate.open.Delete(o)

	o.mu.Lock()
	defer o.mu.Unlock()
	o.timer.Stop()
}

// interruptHandler ends the reads and writes of a handler, which may be blocked on its client and so not see
// its context. Writes get some time, so that the denial can still be sent.
func interruptHandler(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	clientStillSends := r.ContentLength < 0 || r.URL.Path == MigrationPath
	if clientStillSends {
		_ = control.SetReadDeadline(time.Now()) // fails only if the connection has ended
	}
	_ = control.SetWriteDeadline(time.Now().Add(recheckEvery))
}

// recheckRight returns a denial if the caller of an open request has lost its right. At a host, it also renews
// the caller's ticket.
func (g *Gate) recheckRight(ctx context.Context, caller *Caller, path string) error {
	// An evicted server must not keep a request that it has opened in the name of an admin.
	if caller.forwarder != nil {
		forwarder := *caller.forwarder
		forwarder.wasAdmitted = true
		if err := g.recheckRight(ctx, &forwarder, path); err != nil {
			return err
		}
	}

	if caller.ticket != "" && !g.store.Identity().Server {
		// A server ends the requests of its users itself.
		isFromServer := g.knownMember(ctx, caller.Credential.Key) != nil
		if isFromServer {
			return nil
		}
		if err := g.renewTicket(ctx, caller); apierr.IsDenial(err) {
			return err
		}
	}

	current, err := g.authorize(ctx, *caller, path)
	if code := apierr.Code(err); code == logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED {
		return apierr.Refuse(code, "", caller.Name+" was removed or revoked, or has expired", "ask an admin for a new invitation or token")
	}
	if err != nil {
		return err
	}

	// The handler may have required more than the path does, so any lower role ends the request.
	if current.Role < caller.Role {
		return apierr.PermissionDenied(caller.Name+" has a lower role now", "repeat the command")
	}
	return nil
}
