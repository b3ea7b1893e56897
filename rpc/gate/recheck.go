package gate

import (
	"context"
	"net/http"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// recheckEvery is how often the right to an open request is checked again.
const recheckEvery = 2 * time.Second

// watchRight returns a context that ends when the caller loses the right to its request. apierr.Cause returns the reason.
func (g *Gate) watchRight(parent context.Context, w http.ResponseWriter, r *http.Request) (ctx context.Context, stop func()) {
	path := r.URL.Path
	if localProcedures[path] && IsPublic(path) { // these calls replace the state that has allowed them
		return parent, func() {}
	}
	ctx, cancel := context.WithCancelCause(parent)
	watched := make(chan struct{})
	timer := time.AfterFunc(recheckEvery, func() {
		defer close(watched)
		for c := CallerOf(parent); ; {
			if err := g.recheckRight(ctx, &c, path); apierr.IsDenial(err) {
				detail, _ := apierr.Refused(err)
				cancel(apierr.PermissionDenied("permission denied while the request was open: "+detail.Message, detail.Advice))
				control := http.NewResponseController(w) // a handler may be blocked on its client
				if r.ContentLength < 0 || path == MigrationPath {
					control.SetReadDeadline(time.Now())
				}
				control.SetWriteDeadline(time.Now().Add(recheckEvery))
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(recheckEvery):
			}
		}
	})
	return ctx, func() {
		cancel(nil)
		if !timer.Stop() {
			<-watched
		}
	}
}

// recheckRight returns a denial if the caller of an open request has lost its right.
func (g *Gate) recheckRight(ctx context.Context, c *Caller, path string) error {
	if c.ticket != "" && !g.store.Identity().Server {
		if g.knownMember(ctx, c.Credential.Key) != nil { // a server ends the requests of its users
			return nil
		}
		if err := g.renewTicket(ctx, c); apierr.IsDenial(err) {
			return err
		}
	}
	now, err := g.authorize(ctx, *c, path)
	switch detail, _ := apierr.Refused(err); {
	case detail.GetCode() == logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED:
		return apierr.Refuse(detail.Code, "", c.Name+" was removed or revoked, or has expired", "ask an admin for a new invitation or token")
	case err == nil && now.Role < c.Role: // the handler may have required more than the path does
		return apierr.PermissionDenied(c.Name+" has a lower role now", "repeat the command")
	}
	return err
}
