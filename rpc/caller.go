package rpc

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/socket"
)

// principalHeader names the client for whom a node passes a request on.
const principalHeader = "Blixard-Principal"

const anonymous = "anonymous"

// caller is who sent a request.
type caller struct {
	principal string
	// node: a node of this cluster's CA; everybody, without TLS.
	node bool
}

type callerKey struct{}

// peerKey is the key of the process that has opened a local connection.
type peerKey struct{}

// withPeer notes the process at the other end of a local connection.
func withPeer(ctx context.Context, c net.Conn) context.Context {
	if c, ok := c.(*socket.Conn); ok {
		return context.WithValue(ctx, peerKey{}, c.Peer)
	}
	return ctx
}

func callerOf(ctx context.Context) caller {
	if c, ok := ctx.Value(callerKey{}).(caller); ok {
		return c
	}
	return caller{principal: anonymous}
}

// identify notes in the context of a request who sent it.
func identify(t *mtls.TLS, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := caller{principal: anonymous, node: t == nil}
		if p, ok := r.Context().Value(peerKey{}).(socket.Peer); ok {
			c.principal = fmt.Sprintf("local user %d", p.UID)
		}
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
			cert := r.TLS.PeerCertificates[0]
			c.node = mtls.IsNode(cert)
			if c.principal = cert.Subject.CommonName; c.principal == "" {
				c.principal = "certificate " + cert.SerialNumber.Text(16)
			}
			if p := r.Header.Get(principalHeader); p != "" && c.node {
				c.principal = p
			}
		}
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), callerKey{}, c)))
	})
}

// guardNodeServices rejects calls of users to the services between nodes. It must run before a request
// is forwarded, because the next node sees the certificate of this one.
func guardNodeServices(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		service, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
		if callerOf(r.Context()).node || service != logv1connect.MemberServiceName && service != logv1connect.ArtifactServiceName {
			next.ServeHTTP(w, r)
			return
		}
		connect.NewErrorWriter().Write(w, r, apierr.Wire(apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", "only a node may call this",
			"use a certificate with the extended key usage serverAuth, as nodes have"), ""))
	})
}
