package gate

import (
	"context"
	"crypto/subtle"
	"crypto/x509"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/socket"
)

// LocalUserHeader has the user id of a caller at the Unix socket of the host that passes the request on.
const LocalUserHeader = "Blixard-Local-User"

// Caller is the sender of a request.
type Caller struct {
	cluster.Principal
	// Credential is what the caller has proven.
	Credential *logv1.Credential
	// Certificate is nil if the caller has shown none.
	Certificate *x509.Certificate
	// Local reports whether the caller is at this node's Unix socket.
	Local bool
	// Peer is the process of a local caller.
	Peer socket.Peer
	// Owner reports whether the local caller is root or the daemon's user, who can read the node's key.
	Owner bool
	// use, ticket and address are what another node requests, shows and has called.
	use             access.Use
	ticket, address string
}

type callerKey struct{}

// lastTokenKey is the key of the last token on a connection, with its hash. Parsing it again would take as long as the whole access check.
type (
	lastTokenKey struct{}
	hashedToken  struct{ bearer, hash string }
)

// ConnContext stores the process at the other end of a local connection.
func ConnContext(ctx context.Context, conn net.Conn) context.Context {
	c, ok := conn.(*socket.Conn)
	if !ok {
		return context.WithValue(ctx, lastTokenKey{}, new(atomic.Pointer[hashedToken]))
	}
	return WithCaller(ctx, Caller{
		Credential: &logv1.Credential{LocalUser: strconv.FormatUint(uint64(c.Peer.UID), 10)},
		Local:      true, Peer: c.Peer, Owner: c.Peer.UID == 0 || int(c.Peer.UID) == os.Geteuid(),
	})
}

// WithCaller returns a context with a caller.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns the caller in a context, or one without rights. The credential is never nil.
func CallerOf(ctx context.Context) Caller {
	if c, ok := ctx.Value(callerKey{}).(Caller); ok {
		return c
	}
	return Caller{Credential: &logv1.Credential{}}
}

// identifyCaller returns the caller with what it has proven, but without a principal.
func identifyCaller(r *http.Request, self core.Identity) (Caller, error) {
	c := CallerOf(r.Context())
	c.Credential = logv1.Clone(c.Credential)
	if c.Local {
		c.Credential.Key = self.Key
		return c, nil
	}
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		c.Certificate = r.TLS.PeerCertificates[0]
		c.Credential.Key, c.Credential.LocalUser = mtls.KeyOf(c.Certificate), Truncate(strings.ToValidUTF8(r.Header.Get(LocalUserHeader), "?"))
	}
	c.use, c.ticket, c.address = useOf(r), r.Header.Get(ticketHeader), r.Host
	c.use.Holder = c.Credential.Key
	c.use.Target = self.Key
	if scheme, bearer, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		var err error
		c.Credential.Token, err = hashToken(r.Context(), bearer)
		if err != nil {
			return c, apierr.Unauthenticated(err.Error(), "send all of the token that 'blixard token create' has printed")
		}
	}
	return c, nil
}

// hashToken returns the hash under which the state would have a token.
func hashToken(ctx context.Context, bearer string) (string, error) {
	last, ok := ctx.Value(lastTokenKey{}).(*atomic.Pointer[hashedToken])
	if !ok {
		last = new(atomic.Pointer[hashedToken])
	}
	// The users of a proxy share its connections.
	if t := last.Load(); t != nil && subtle.ConstantTimeCompare([]byte(t.bearer), []byte(bearer)) == 1 {
		return t.hash, nil
	}
	token, err := mtls.ParseToken(bearer)
	if err != nil {
		return "", err
	}
	t := &hashedToken{bearer, token.Hash()}
	last.Store(t)
	return t.hash, nil
}

// AsServer returns a context for a change that a server makes with its own rights.
func AsServer(ctx context.Context, self core.Identity) context.Context {
	return WithCaller(ctx, Caller{
		Principal: cluster.Principal{Name: "node/" + self.Name, Role: logv1.Role_ROLE_ADMIN}, Credential: &logv1.Credential{Key: self.Key},
	})
}

// Require returns why the caller lacks a right that depends on the content of its request.
func Require(ctx context.Context, right access.Right) error {
	return apierr.From(CallerOf(ctx).Allowed(right))
}

// GuestHeader carries the VM's uid in calls between nodes, or any other value for ListVMStats.
const GuestHeader = "Blixard-Guest"

// ForwardedUID returns GuestHeader if the caller is a server. Such a request is handled locally.
func ForwardedUID(ctx context.Context, h http.Header) (uid string) {
	if cluster.IsServer(CallerOf(ctx).Node) {
		uid = h.Get(GuestHeader)
	}
	return uid
}
