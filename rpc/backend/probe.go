package backend

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"sync"
	"syscall"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

// Responding connects to nodes in parallel, and returns those that show their key before ctx ends.
func Responding(ctx context.Context, t *mtls.TLS, nodes []*logv1.Node) []*logv1.Node {
	found := make([]*logv1.Node, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() {
			if conn, err := t.DialKey(ctx, n.Address, n.Key); err == nil {
				conn.Close()
				found[i] = n
			}
		})
	}
	all.Wait()
	return slices.DeleteFunc(found, func(n *logv1.Node) bool { return n == nil })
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
