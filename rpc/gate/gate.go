package gate

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
)

// Gate decides about the requests that a node receives, and adds tickets to those that it sends.
type Gate struct {
	store backend.Store
	tls   *mtls.TLS
	log   *slog.Logger
	// http calls other nodes.
	http     *http.Client
	warnings throttle
}

// New returns the gate of a node.
func New(store backend.Store, tls *mtls.TLS, log *slog.Logger) *Gate {
	g := &Gate{store: store, tls: tls, log: log}
	g.http = &http.Client{Transport: g.Transport(client.Transport(tls)), CheckRedirect: refuseRedirect}
	return g
}

// refuseRedirect keeps a host from directing a server's request, and so a ticket, to another object.
func refuseRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

// HTTPClient returns the client for calls to other nodes, which adds the tickets that they require.
func (g *Gate) HTTPClient() *http.Client { return g.http }

// Wrap returns a handler that passes on only the requests that their callers may make.
func (g *Gate) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Context().Err() != nil { // the read deadline of watchRight can cancel all later requests of an HTTP/1 connection
			panic(http.ErrAbortHandler)
		}
		path := r.URL.Path
		c, err := identifyCaller(r, g.store.Identity())
		switch {
		case path == HealthPath, path == grpcHealthPath, path == RestoredPath:
			next.ServeHTTP(w, r)
			return
		case err != nil:
		case path == peer.Path:
			if err = g.admitPeer(r, c); err == nil {
				next.ServeHTTP(w, r)
				return
			}
		default:
			c, err = g.authorize(r.Context(), c, path)
		}
		if err != nil {
			g.Reject(w, r, err)
			return
		}
		ctx, stop := g.watchRight(WithCaller(r.Context(), c), w, r)
		defer stop()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// Reject responds with an error, and logs it if it is a denial.
func (g *Gate) Reject(w http.ResponseWriter, r *http.Request, err error) {
	if host, _, _ := net.SplitHostPort(r.RemoteAddr); apierr.IsDenial(err) && g.warnings.allow(host+" "+err.Error()) {
		g.log.Warn("rejected a request", "from", host, "path", Truncate(r.URL.Path), "reason", err)
	}
	connect.NewErrorWriter().Write(w, r, WireError(r.URL.Path, err))
}

// WireError converts an error for the caller of a path. The public API has its own details.
func WireError(path string, err error) error {
	if err = apierr.Wire(err); err != nil && IsPublic(path) {
		return apierr.Public(err)
	}
	return err
}

func errUnknownCaller() error { return apierr.From(cluster.Principal{}.Allowed(access.Known)) }

// authorize returns the caller with its principal, or why it may not use a path.
func (g *Gate) authorize(ctx context.Context, c Caller, path string) (Caller, error) {
	self := g.store.Identity()
	right := rightFor(path)
	switch {
	case c.Local && allowedLocally(c, self, path):
		c.Name = "local/" + self.Name + "/" + c.Credential.LocalUser
		return c, nil
	case self.ClusterID == "", c.Credential.Key == "" && c.Credential.Token == "", g.distrusts(c.Credential.Key):
		return c, errUnknownCaller()
	case !self.Server:
		return g.authorizeAtHost(ctx, c, right)
	case c.Owner && recoveryPaths[path]:
		if user := c.Credential.LocalUser; user != "" {
			c.Name = "local/" + self.Name + "/" + user
		}
		c.Role = logv1.Role_ROLE_ADMIN
		c.Credential = &logv1.Credential{Key: self.Key}
		return c, g.store.Decide(ctx, func(view *cluster.State) *logv1.Error { return view.Allowed(c.Credential, right) })
	}
	// The state of a removed server gets no more revocations. The code makes clients try the next server.
	if st := g.store.Status(); st.Removed && !st.Leading && !recoveryPaths[path] && !localProcedures[path] {
		if c.Local { // a client of the socket has no next server, and would repeat the call until its timeout
			return c, backend.ErrRemoved(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED)
		}
		return c, backend.ErrRemoved(logv1.ErrorCode_ERROR_CODE_NO_QUORUM)
	}
	decide := g.store.DecideRecent
	if c.use.Purpose != 0 { // a use depends on placements
		decide = g.store.Decide
	}
	err := decide(ctx, func(view *cluster.State) *logv1.Error {
		c.Principal = view.Principal(c.Credential)
		if c.Node != nil && path == blixardv1connect.ImageServiceListImagesProcedure { // a host deletes the images that are not listed
			return nil
		}
		if err := view.Allowed(c.Credential, right); err != nil || c.Node == nil || cluster.IsServer(c.Node) || c.use.Purpose == 0 {
			return adviseLocalUser(err, c, right)
		}
		return view.AllowedUse(c.use)
	})
	if err == nil && c.Name == "" {
		c.Name = fmt.Sprintf("key/%.16s", c.Credential.Key) // has an invitation
	}
	return c, err
}

// adviseLocalUser returns a refusal with the way to a role that needs no admin: all admins may have been
// local users of a lost machine.
func adviseLocalUser(refusal *logv1.Error, c Caller, right access.Right) *logv1.Error {
	if refusal.GetCode() != logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED || !strings.HasPrefix(c.Name, "local/") || right.Role() == 0 {
		return refusal
	}
	who := "ask an admin, or root on a server, to run"
	if c.Owner {
		who = "as the owner of a server, you can run"
	}
	return &logv1.Error{Code: refusal.Code, Message: refusal.Message,
		Advice: fmt.Sprintf("%s 'blixard user set-role %s %s'", who, c.Name, record.DescribeRole(right.Role()))}
}

// allowedLocally reports whether this node accepts a request at its Unix socket without a look at the state.
func allowedLocally(c Caller, self core.Identity, path string) bool {
	switch right := rightFor(path); {
	case right == access.AsNode, right == access.AsServer, right == access.Join:
		return false
	case self.ClusterID == "", path == blixardv1connect.ClusterServiceGetClusterProcedure:
		return true
	case localProcedures[path]:
		return c.Owner
	}
	return !self.Server // a host passes the request on, and a server decides
}

// authorizeAtHost accepts only the servers in the last Grant, and nodes with a ticket.
func (g *Gate) authorizeAtHost(ctx context.Context, c Caller, right access.Right) (Caller, error) {
	if c.Local {
		return c, apierr.PermissionDenied("only a node, or the owner of this machine, may do this", "")
	}
	if c.Credential.Token != "" || c.Credential.LocalUser != "" {
		return c, apierr.Unauthenticated("this node is a host, and only servers accept users", "use the address of a server")
	}
	n := g.knownMember(ctx, c.Credential.Key)
	// A host without a lease requires no ticket of its servers, so that guests can be reached without a quorum.
	if n == nil || c.use.Purpose != 0 && g.store.Status().Granted {
		ticket, err := g.verifyTicket(ctx, c)
		if err != nil && n != nil {
			return c, errNoTicket()
		}
		if err != nil {
			return c, err
		}
		n = ticket.Holder
	}
	c.Principal = cluster.NodePrincipal(n)
	return c, apierr.From(c.Allowed(right))
}

// knownMember returns the member with a key, if this node has stored it.
func (g *Gate) knownMember(ctx context.Context, key string) *logv1.Node {
	if g.distrusts(key) {
		return nil
	}
	st := g.store.Status()
	if st.Identity.Server {
		if view, err := g.store.State(ctx, true); err == nil {
			return view.Member(key)
		}
	} else if i := slices.IndexFunc(st.Servers, func(n *logv1.Node) bool { return n.Key == key }); i >= 0 {
		return st.Servers[i]
	}
	return nil
}

func (g *Gate) distrusts(key string) bool {
	return g.tls != nil && g.tls.Distrusts != nil && g.tls.Distrusts(key)
}

// VerifyNode returns an error unless a key belongs to the node that this one calls at an address.
func (g *Gate) VerifyNode(ctx context.Context, address, key string) error {
	if ctx.Value(targetKey{}) == key {
		return nil
	}
	n := g.knownMember(ctx, key)
	if st := g.store.Status(); n == nil && st.Identity.Server && !slices.Contains(backend.ServerAddresses(st), address) { // the node may be new
		err := g.store.Decide(ctx, func(view *cluster.State) *logv1.Error {
			n = view.Member(key)
			return view.Allowed(&logv1.Credential{Key: key}, access.AsNode)
		})
		if err != nil && !apierr.IsDenial(err) {
			return err
		}
	}
	if n == nil || n.Address != address {
		return fmt.Errorf("the node at %s does not have the key of the member with this address", address)
	}
	return nil
}

// admitPeer keeps unknown callers from the channel between nodes. Package core checks each message, so
// this needs no current state. A removed host may connect, to learn of its removal.
func (g *Gate) admitPeer(r *http.Request, c Caller) error {
	if c.Certificate == nil {
		return errUnknownPeer()
	}
	ctx := r.Context()
	n := g.knownMember(ctx, c.Credential.Key)
	if self := g.store.Identity(); n == nil && self.ClusterID != "" && !self.Server {
		return errUnknownPeer()
	}
	if n != nil || g.tls.IssuedToNode(c.Certificate) {
		return nil
	}
	for _, e := range peer.SenderOf(r, g.store.Identity()).Endorsements { // the CA may be a new one
		if cluster.IsServer(g.knownMember(ctx, e.Signer)) {
			return nil
		}
	}
	return errUnknownPeer()
}

func errUnknownPeer() error {
	return apierr.Unauthenticated("the calling node is not a peer of this one: it is new, or was removed", "")
}
