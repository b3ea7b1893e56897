package gate

import (
	"context"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/mtls"
)

// NewAuthority returns the record of the CA in a PEM text, or of a new CA if the text is empty.
func NewAuthority(pem string) (*logv1.Authority, error) {
	ca, err := mtls.NewAuthority(pem, time.Now())
	if err != nil {
		return nil, apierr.Invalid("ca", err.Error(), "use one PEM file with the certificate and the private key of a CA")
	}
	return &logv1.Authority{Certificate: ca.Certificate, PrivateKey: ca.PrivateKey}, nil
}

// AuthorityOf returns the CA in a state.
func AuthorityOf(view *cluster.State) mtls.Authority {
	authority := view.Authority()
	return mtls.Authority{
		Certificate: authority.GetCertificate(),
		PrivateKey:  authority.GetPrivateKey(),
		Notices:     authority.GetRetiredCas(),
	}
}

// NodeSubject returns what the certificate of a node states, in the cluster of a member.
func NodeSubject(member core.Identity, n *logv1.Node) mtls.Subject {
	subject := mtls.Subject{Kind: mtls.Host, Name: n.Name, Cluster: member.ClusterID, Generation: member.Generation}
	if cluster.IsServer(n) {
		subject.Kind = mtls.Server
		subject.Address = n.Address
	}
	return subject
}

// Certify issues a certificate for the key that the caller has proven. The result is PEM, and ends with the
// CA's certificate. A caller without a client certificate has proven no key, and is refused.
func Certify(ctx context.Context, store backend.Store, subject mtls.Subject) ([]byte, error) {
	view, err := store.State(ctx, staleRead)
	if err != nil {
		return nil, err
	}

	shown := CallerOf(ctx).Certificate
	if shown == nil {
		return nil, errUnknownCaller()
	}
	return AuthorityOf(view).Issue(subject, shown.PublicKey, time.Now())
}
