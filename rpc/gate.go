package rpc

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/peer"
)

const (
	healthPath     = "/healthz"
	grpcHealthPath = "/grpc.health.v1.Health/Check"
	metricsPath    = "/metrics"

	// recheckEvery is how often the right to an open request is checked again.
	recheckEvery = 2 * time.Second
	// decisionTimeout bounds the wait for a current state, or for the answer of a server.
	decisionTimeout = 4 * time.Second
)

// gate passes on only the requests that their callers may make. Every request of a node goes through it.
func (s *Server) gate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Context().Err() != nil { // the read deadline of watchRight can cancel all later requests of an HTTP/1 connection
			panic(http.ErrAbortHandler)
		}
		path := r.URL.Path
		c, err := identifyCaller(r, s.cfg.Backend.Status().Identity)
		switch {
		case path == healthPath || path == grpcHealthPath:
			next.ServeHTTP(w, r)
			return
		case err != nil:
		case path == peer.PeerPath:
			if err = s.admitPeer(r, c); err == nil {
				next.ServeHTTP(w, r)
				return
			}
		default:
			c, err = s.authorize(r.Context(), c, path)
		}
		if err != nil {
			s.reject(w, r, err)
			return
		}
		ctx, stop := s.watchRight(context.WithValue(r.Context(), callerKey{}, c), w, r)
		defer stop()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

func (s *Server) reject(w http.ResponseWriter, r *http.Request, err error) {
	if host, _, _ := net.SplitHostPort(r.RemoteAddr); isDenial(err) && s.complaints.shouldWarn(host+" "+err.Error()) {
		s.cfg.Log.Warn("rejected a request", "from", host, "path", truncateForLog(r.URL.Path), "reason", err)
	}
	if err = apierr.Wire(err, ""); isPublic(r.URL.Path) {
		err = publicError(err)
	}
	connect.NewErrorWriter().Write(w, r, err)
}

// isDenial reports whether an error is a decision, and not the failure to get one.
func isDenial(err error) bool {
	detail, _ := apierr.Refused(err)
	return detail.GetCode() == logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED || detail.GetCode() == logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
}

func errStranger() error { return refusalError(cluster.Principal{}.Allowed(cluster.Known)) }

// authorize returns the caller with its principal, or why it may not use a path.
func (s *Server) authorize(ctx context.Context, c caller, path string) (caller, error) {
	self, right := s.cfg.Backend.Status().Identity, rightFor(path)
	switch {
	case c.local && allowedLocally(c, self, path):
		c.Name = "local/" + self.Name + "/" + c.credential.LocalUser
		return c, nil
	case self.ClusterID == "", c.credential.Key == "" && c.credential.Token == "":
		return c, errStranger()
	case !self.Server:
		return s.authorizeAtHost(ctx, c, right)
	case c.owner && recoveryPaths[path]:
		if user := c.credential.LocalUser; user != "" {
			c.Name = "local/" + self.Name + "/" + user
		}
		c.Role, c.credential = logv1.Role_ROLE_ADMIN, &logv1.Credential{Key: self.Key}
		return c, s.decide(ctx, func(view *cluster.State) *logv1.Error { return view.Allowed(c.credential, right) })
	}
	// The state of a removed server gets no more revocations. The code makes clients try the next server.
	if st := s.cfg.Backend.Status(); st.Removed && !st.Leading && !recoveryPaths[path] && !localProcedures[path] {
		return c, errRemoved(logv1.ErrorCode_ERROR_CODE_NO_QUORUM)
	}
	err := s.decide(ctx, func(view *cluster.State) *logv1.Error {
		c.Principal = view.Principal(c.credential)
		if c.Node != nil && path == blixardv1connect.ImageServiceListImagesProcedure { // a host deletes the images that are not listed
			return nil
		}
		if err := view.Allowed(c.credential, right); err != nil || c.Node == nil || cluster.IsServer(c.Node) || c.use.Purpose == 0 {
			return err
		}
		return view.AllowedUse(c.use)
	})
	if err == nil && c.Name == "" {
		c.Name = fmt.Sprintf("key/%.16s", c.credential.Key) // has an invitation
	}
	return c, err
}

// allowedLocally reports whether this node accepts a request at its Unix socket without a look at the state.
func allowedLocally(c caller, self core.Identity, path string) bool {
	switch right := rightFor(path); {
	case right == cluster.AsNode, right == cluster.AsServer, right == cluster.Join:
		return false
	case self.ClusterID == "", path == blixardv1connect.ClusterServiceGetClusterProcedure:
		return true
	case localProcedures[path]:
		return c.owner
	}
	return !self.Server // a host passes the request on, and a server decides
}

// decide asks this server's copy of the state. The copy may lack a new user or role, so a denial
// is checked against the current state.
func (s *Server) decide(ctx context.Context, ask func(*cluster.State) *logv1.Error) error {
	view, err := s.readState(ctx, true)
	if err != nil || ask(view) == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, decisionTimeout)
	defer cancel()
	if view, err = s.readState(ctx, false); err != nil {
		return err
	}
	return refusalError(ask(view))
}

// require returns why the caller lacks a right that depends on the content of its request.
func require(ctx context.Context, right cluster.Right) error {
	return refusalError(callerOf(ctx).Allowed(right))
}

// authorizeAtHost accepts only the servers in the last Grant, and nodes with a ticket.
func (s *Server) authorizeAtHost(ctx context.Context, c caller, right cluster.Right) (caller, error) {
	if c.local {
		return c, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", "only a node, or the owner of this machine, may do this", "")
	}
	if c.credential.Token != "" || c.credential.LocalUser != "" {
		return c, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", "this node is a host, and only servers accept users", "use the address of a server")
	}
	n := s.knownMember(ctx, c.credential.Key)
	// A host without a lease requires no ticket of its servers, so that guests can be reached without a quorum.
	if n == nil || c.use.Purpose != 0 && s.cfg.Backend.Status().Granted {
		ticket, err := s.verifyTicket(ctx, c)
		if err != nil && n != nil {
			return c, errNoTicket()
		}
		if err != nil {
			return c, err
		}
		n = ticket.Holder
	}
	c.Principal = cluster.NodePrincipal(n)
	return c, refusalError(c.Allowed(right))
}

// knownMember returns the member with a key, if this node has stored it.
func (s *Server) knownMember(ctx context.Context, key string) *logv1.Node {
	st := s.cfg.Backend.Status()
	if st.Identity.Server {
		if view, err := s.readState(ctx, true); err == nil {
			return view.Member(key)
		}
	} else if i := slices.IndexFunc(st.Servers, func(n *logv1.Node) bool { return n.Key == key }); i >= 0 {
		return st.Servers[i]
	}
	return nil
}

// ServerAddresses returns the addresses of the servers that a node has stored, the leader's first.
func ServerAddresses(st core.Status) (list []string) {
	for _, n := range st.Servers {
		switch {
		case n.Address == "":
		case n.Id == st.Leader:
			list = slices.Insert(list, 0, n.Address)
		default:
			list = append(list, n.Address)
		}
	}
	return list
}

// verifyNode accepts the key of a node that this one calls.
func (s *Server) verifyNode(ctx context.Context, address, key string) error {
	if ctx.Value(targetKey{}) == key {
		return nil
	}
	n := s.knownMember(ctx, key)
	if st := s.cfg.Backend.Status(); n == nil && st.Identity.Server && !slices.Contains(ServerAddresses(st), address) { // the node may be new
		err := s.decide(ctx, func(view *cluster.State) *logv1.Error {
			n = view.Member(key)
			return view.Allowed(&logv1.Credential{Key: key}, cluster.AsNode)
		})
		if err != nil && !isDenial(err) {
			return err
		}
	}
	if n == nil || n.Address != address {
		return fmt.Errorf("the node at %s does not have the key of the member with this address", address)
	}
	return nil
}

// admitPeer keeps strangers from the channel between nodes. Package core checks each message, so
// this needs no current state. A removed host may connect, to learn of its removal.
func (s *Server) admitPeer(r *http.Request, c caller) error {
	if c.certificate == nil {
		return errUnknownPeer()
	}
	ctx := r.Context()
	n := s.knownMember(ctx, c.credential.Key)
	if self := s.cfg.Backend.Status().Identity; n == nil && self.ClusterID != "" && !self.Server {
		return errUnknownPeer()
	}
	if n != nil || s.cfg.TLS.IssuedToNode(c.certificate) {
		return nil
	}
	for _, e := range peer.SenderOf(r, s.cfg.Backend.Status().Identity).Endorsements { // the CA may be a new one
		if cluster.IsServer(s.knownMember(ctx, e.Signer)) {
			return nil
		}
	}
	return errUnknownPeer()
}

func errUnknownPeer() error {
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", "the calling node is not a peer of this one: it is new, or was removed", "")
}

// watchRight returns a context that ends when the caller loses the right to its request. explainEnd returns the reason.
func (s *Server) watchRight(parent context.Context, w http.ResponseWriter, r *http.Request) (ctx context.Context, stop func()) {
	path := r.URL.Path
	if localProcedures[path] && isPublic(path) { // these calls replace the state that has allowed them
		return parent, func() {}
	}
	ctx, cancel := context.WithCancelCause(parent)
	returned, cancelWatch := context.WithCancel(parent)
	watched := make(chan struct{})
	timer := time.AfterFunc(recheckEvery, func() {
		defer close(watched)
		for c := callerOf(parent); ; {
			if err := s.recheckRight(returned, &c, path); isDenial(err) {
				detail, _ := apierr.Refused(err)
				cancel(rightEnded{apierr.Refuse(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", "permission denied while the request was open: "+detail.Message, detail.Advice)})
				control := http.NewResponseController(w) // a handler may be blocked on its client
				if r.ContentLength < 0 || path == peer.PassagePath {
					control.SetReadDeadline(time.Now())
				}
				control.SetWriteDeadline(time.Now().Add(recheckEvery))
				return
			}
			select {
			case <-returned.Done():
				return
			case <-time.After(recheckEvery):
			}
		}
	})
	return ctx, func() {
		cancelWatch()
		if !timer.Stop() {
			<-watched
		}
		cancel(nil)
	}
}

// recheckRight returns a denial if the caller of an open request has lost its right.
func (s *Server) recheckRight(ctx context.Context, c *caller, path string) error {
	if c.ticket != "" && !s.cfg.Backend.Status().Identity.Server {
		if s.knownMember(ctx, c.credential.Key) != nil { // a server ends the requests of its users
			return nil
		}
		if err := s.renewTicket(ctx, c); isDenial(err) {
			return err
		}
	}
	now, err := s.authorize(ctx, *c, path)
	switch detail, _ := apierr.Refused(err); {
	case detail.GetCode() == logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED:
		return apierr.Refuse(detail.Code, "", c.Name+" was removed or revoked, or has expired", "ask an admin for a new invitation or token")
	case err == nil && now.Role < c.Role: // the handler may have required more than the path does
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", c.Name+" has a lower role now", "repeat the command")
	}
	return err
}

// rightEnded is the cause of a context that watchRight has ended.
type rightEnded struct{ error }

// explainEnd returns why the caller has lost the right to its request, or else err. A handler sees
// only a cancelled context or a timeout.
func explainEnd(ctx context.Context, err error) error {
	if cause, ok := context.Cause(ctx).(rightEnded); ok {
		return apierr.Wire(cause.error, "")
	}
	return err
}
