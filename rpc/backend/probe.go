package backend

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"syscall"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

// Responding connects to nodes in parallel. Responding returns those that show their key before ctx
// ends, and the subject in the certificate of each.
func Responding(ctx context.Context, t *mtls.TLS, nodes []*logv1.Node) (found []*logv1.Node, subjects []mtls.Subject) {
	shown := make([]mtls.Subject, len(nodes))
	failures := make([]error, len(nodes))
	var all sync.WaitGroup
	for i, node := range nodes {
		all.Go(func() { shown[i], failures[i] = t.Probe(ctx, node.Address, node.Key) })
	}
	all.Wait()

	for i, node := range nodes {
		if failures[i] == nil {
			found = append(found, node)
			subjects = append(subjects, shown[i])
		}
	}
	return found, subjects
}

// DescribeDial returns why a connection to a node has failed, in a few words.
func DescribeDial(err error) string {
	var op *net.OpError
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "the connection is refused"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "no route leads there, or a firewall rejects the packets"
	case errors.As(err, new(*net.DNSError)):
		return "the name can't be resolved"
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return "another node answers there"
	case errors.As(err, &op) && !op.Timeout():
		return "the connection fails"
	}
	return "no answer arrives"
}
