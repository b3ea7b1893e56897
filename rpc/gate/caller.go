package gate

import (
	"context"
	"crypto/subtle"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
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

	// use is what another node requests, and ticket is the leader's signed permission for that.
	use    access.TicketUse
	ticket string
	// address is where the caller has reached this node.
	address string
	// gate has admitted the caller.
	gate *Gate
	// forwarder is the server that has passed the request on with ForwardCaller, or nil.
	forwarder *Caller
	// wasAdmitted is set while the gate checks an open request again.
	wasAdmitted bool
}

type callerKey struct{}

// lastTokenKey is the context key of the last token on a connection. Parsing the token again would take as
// long as the whole access check.
type lastTokenKey struct{}

// refusalKey is the context key of the error for each request on a connection that the Unix socket has refused.
type refusalKey struct{}

// hashedToken is a token as a caller has sent it, with its hash.
type hashedToken struct{ bearer, hash string }

// ConnContext is the ConnContext of the node's http.Server. For a connection at the Unix socket, it stores the
// process at the other end as the caller.
func ConnContext(ctx context.Context, conn net.Conn) context.Context {
	if refused, ok := conn.(*socket.RefusedConn); ok {
		return context.WithValue(ctx, refusalKey{}, explainRefusal(refused.Reason))
	}

	local, ok := conn.(*socket.Conn)
	if !ok {
		return context.WithValue(ctx, lastTokenKey{}, new(atomic.Pointer[hashedToken]))
	}

	uid := local.Peer.UID
	return WithCaller(ctx, Caller{
		Credential: &logv1.Credential{LocalUser: strconv.FormatUint(uint64(uid), 10)},
		Local:      true,
		Peer:       local.Peer,
		Owner:      uid == 0 || int(uid) == os.Geteuid(),
	})
}

func explainRefusal(reason error) error {
	advice := "use a token from 'blixard token create', and the node's TCP port"
	if errors.Is(reason, socket.ErrOtherPIDNamespace) {
		advice = "run the client in the PID namespace of the node, or " + advice
	}
	return apierr.PermissionDenied("the node's socket refuses this client: "+reason.Error(), advice)
}

// isLocalUser reports whether the caller is at the Unix socket with a user id, which is decimal.
func (c Caller) isLocalUser(uid string) bool {
	return c.Local && strconv.FormatUint(uint64(c.Peer.UID), 10) == uid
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
	caller := CallerOf(r.Context())
	caller.Credential = proto.CloneOf(caller.Credential) // the requests of a connection share the original

	// The kernel has named a local user, who acts with the key of this node. No header can change that.
	if caller.Local {
		caller.Credential.Key = self.Key
		caller.Credential.Owner = caller.Owner
		return caller, nil
	}

	// The handshake has proven only the key. The state decides whether its owner may speak for a local user.
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		caller.Certificate = r.TLS.PeerCertificates[0]
		caller.Credential.Key = mtls.KeyOf(caller.Certificate)
		localUser := strings.ToValidUTF8(r.Header.Get(LocalUserHeader), "?")
		caller.Credential.LocalUser = Truncate(localUser)
	}

	// The holder and the target come from the connection, so a ticket for other nodes does not match.
	caller.use = useOf(r)
	caller.use.Holder = caller.Credential.Key
	caller.use.Target = self.Key
	caller.ticket = r.Header.Get(TicketHeader)
	caller.address = r.Host

	scheme, bearer, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return caller, nil
	}
	tokenHash, err := hashToken(r.Context(), bearer)
	if err != nil {
		return caller, apierr.Unauthenticated(err.Error(), "send all of the token that 'blixard token create' has printed")
	}
	caller.Credential.Token = tokenHash
	return caller, nil
}

// hashToken returns the hash under which the state would have a token.
func hashToken(ctx context.Context, bearer string) (string, error) {
	last, ok := ctx.Value(lastTokenKey{}).(*atomic.Pointer[hashedToken])
	if !ok {
		last = new(atomic.Pointer[hashedToken])
	}

	// The users of a proxy share its connections, so the time of the comparison must not reveal another user's token.
	cached := last.Load()
	if cached != nil && subtle.ConstantTimeCompare([]byte(cached.bearer), []byte(bearer)) == 1 {
		return cached.hash, nil
	}

	token, err := mtls.ParseToken(bearer)
	if err != nil {
		return "", err
	}
	hash := token.Hash()
	last.Store(&hashedToken{bearer: bearer, hash: hash})
	return hash, nil
}

// AsServer returns a context for a change that a server makes with its own rights.
func AsServer(ctx context.Context, self core.Identity) context.Context {
	return WithCaller(ctx, Caller{
		Principal:  cluster.Principal{Name: "node/" + self.Name, Role: logv1.Role_ROLE_ADMIN},
		Credential: &logv1.Credential{Key: self.Key},
	})
}

// Require returns why the caller lacks a right that depends on the content of its request.
func Require(ctx context.Context, right access.Right) error {
	caller := CallerOf(ctx)
	return apierr.From(adviseLocalUser(caller.Allowed(right), caller, right))
}

// RequireClaim returns why the caller may not use something of a project, or of a guarded VM. It is for
// requests without a command, which Apply would check.
func RequireClaim(ctx context.Context, view *cluster.State, kind index.ClaimKind, name string) error {
	claim := index.Claim{Kind: kind, Name: name}
	if err := CallerOf(ctx).AllowedProjectClaim(access.ProjectClaim{Claim: claim, Project: access.ProjectOf(view, claim)}); err != nil {
		return apierr.From(err)
	}
	if access.IsGuardedData(view, claim) {
		return Require(ctx, access.ReachHost)
	}
	return nil
}

// GuestHeader carries the VM's uid in calls between nodes, or any other value for ListVMStats.
const GuestHeader = "Blixard-Guest"

// ForwardedUID returns GuestHeader if the caller is a server, and otherwise "". Such a request is handled
// locally, because the server has checked its user. Any other caller could skip that check with the header.
func ForwardedUID(ctx context.Context, h http.Header) (uid string) {
	if !cluster.IsServer(CallerOf(ctx).Node) {
		return ""
	}
	return h.Get(GuestHeader)
}
