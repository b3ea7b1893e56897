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
	a := view.Authority()
	return mtls.Authority{Certificate: a.GetCertificate(), PrivateKey: a.GetPrivateKey(), Notices: a.GetRetiredCas()}
}

// NodeSubject returns what the certificate of a node states, in the cluster of a member.
func NodeSubject(member core.Identity, n *logv1.Node) mtls.Subject {
	s := mtls.Subject{Kind: mtls.Host, Name: n.Name, Cluster: member.ClusterID, Generation: member.Generation}
	if cluster.IsServer(n) {
		s.Kind = mtls.Server
		s.Address = n.Address
	}
	return s
}

// Certify issues a certificate for the key that the caller has proven.
func Certify(ctx context.Context, store backend.Store, subject mtls.Subject) ([]byte, error) {
	view, err := store.State(ctx, true)
	if err != nil {
		return nil, err
	}
	c := CallerOf(ctx).Certificate
	if c == nil {
		return nil, errUnknownCaller()
	}
	return AuthorityOf(view).Issue(subject, c.PublicKey, time.Now())
}
