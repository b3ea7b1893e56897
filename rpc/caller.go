package rpc

import (
	"context"
	"crypto/x509"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/socket"
)

// localUserHeader has the user id of a caller at the Unix socket of the host that passes the request on.
const localUserHeader = "Blixard-Local-User"

// caller is the sender of a request.
type caller struct {
	cluster.Principal
	credential *logv1.Credential
	// certificate is nil if the caller has shown none.
	certificate *x509.Certificate
	// local reports whether the caller is at this node's Unix socket.
	local bool
	// owner reports whether the local caller is root or the daemon's user, who can read the node's key.
	owner bool
	// use, ticket and address are what another node requests, shows and has called.
	use             cluster.Use
	ticket, address string
}

type callerKey struct{}

// withPeer notes the process at the other end of a local connection.
func withPeer(ctx context.Context, conn net.Conn) context.Context {
	c, ok := conn.(*socket.Conn)
	if !ok {
		return ctx
	}
	return context.WithValue(ctx, callerKey{}, caller{
		credential: &logv1.Credential{LocalUser: strconv.FormatUint(uint64(c.Peer.UID), 10)},
		local:      true, owner: c.Peer.UID == 0 || int(c.Peer.UID) == os.Geteuid(),
	})
}

// callerOf returns the caller in a context, or a stranger. The credential is never nil.
func callerOf(ctx context.Context) caller {
	if c, ok := ctx.Value(callerKey{}).(caller); ok {
		return c
	}
	return caller{credential: &logv1.Credential{}}
}

// identifyCaller returns the caller with what it has proven, but without a principal.
func identifyCaller(r *http.Request, self core.Identity) (caller, error) {
	c := callerOf(r.Context())
	c.credential = proto.CloneOf(c.credential)
	if c.local {
		c.credential.Key = self.Key
		return c, nil
	}
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		c.certificate = r.TLS.PeerCertificates[0]
		c.credential.Key, c.credential.LocalUser = mtls.KeyOf(c.certificate), truncateForLog(strings.ToValidUTF8(r.Header.Get(localUserHeader), "?"))
	}
	c.use, c.ticket, c.address = useOf(r), r.Header.Get(ticketHeader), r.Host
	c.use.Holder, c.use.Target = c.credential.Key, self.Key
	if scheme, bearer, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		token, err := mtls.ParseToken(bearer)
		if err != nil {
			return c, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", err.Error(), "send all of the token that 'blixard token create' has printed")
		}
		c.credential.Token = token.Hash()
	}
	return c, nil
}

// asServer returns a context for a change that this server makes with its own rights.
func (s *Server) asServer(ctx context.Context) context.Context {
	self := s.cfg.Backend.Status().Identity
	return context.WithValue(ctx, callerKey{}, caller{
		Principal: cluster.Principal{Name: "node/" + self.Name, Role: logv1.Role_ROLE_ADMIN}, credential: &logv1.Credential{Key: self.Key},
	})
}
