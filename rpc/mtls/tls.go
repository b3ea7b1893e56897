package mtls

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blixard/blixard/proto/segment"
)

// ServerName is in the certificates of servers, and not in those of hosts.
const ServerName = "server.blixard.internal"

// TLS is the credentials of a node or a client. A client of a Unix socket needs none, and uses nil.
type TLS struct {
	// VerifyNode, if set, replaces the CA: it decides whether the node at an address may have a key.
	VerifyNode func(ctx context.Context, address, key string) error
	// Distrusts, if set, reports whether a server that this node has stored may have been evicted.
	Distrusts func(key string) bool

	dir          string // of Open
	pair         atomic.Pointer[tls.Certificate]
	storedPair   atomic.Pointer[tls.Certificate] // the last pair that has reached the disk
	endorsements atomic.Pointer[string]
	roots        *x509.CertPool // of LoadTLS
	token        *Token
	witnesses    []Contact // of ConfirmWith
	confirmed    sync.Once
	replaced     atomic.Bool // the CA has a notice
	dialed       sync.Map    // has each open *dialedConn
}

// LoadTLS reads a user's certificate, its key and the CA's certificates, all PEM. LoadTLS returns nil
// if all three paths are empty.
func LoadTLS(cert, key, ca string) (*TLS, error) {
	if cert == "" && key == "" && ca == "" {
		return nil, nil
	}
	if cert == "" || key == "" || ca == "" {
		return nil, errors.New("tls: cert, key and ca are needed together")
	}

	pem, err := os.ReadFile(ca)
	if err != nil {
		return nil, fmt.Errorf("tls: read the CA: %w", err)
	}
	t := &TLS{roots: x509.NewCertPool()}
	if !t.roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("tls: %s has no PEM certificate: use the output of 'blixard cluster ca get'", ca)
	}

	pair, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("tls: read the certificate %s and its key %s: %w", cert, key, err)
	}
	t.pair.Store(&pair)
	return t, nil
}

// WithToken returns credentials with the key of t, for a client that shows a token and trusts
// the token's CA. Without a token, the client trusts the CA of t.
func (t *TLS) WithToken(token *Token) *TLS {
	c := &TLS{token: token, roots: t.roots}
	c.pair.Store(t.pair.Load())
	return c
}

// Bearer returns the token for the Authorization header, or "".
func (t *TLS) Bearer() string {
	if t == nil || t.token == nil {
		return ""
	}
	if t.token.Secret == "" { // the token of WithCA names only a CA
		return ""
	}
	return t.token.String()
}

// Scheme returns the scheme of URLs for these credentials.
func (t *TLS) Scheme() string {
	if t == nil {
		return "http"
	}
	return "https"
}

const (
	connectTimeout    = 3 * time.Second
	handshakeTimeout  = 10 * time.Second
	keepAliveInterval = 5 * time.Second

	// noServerName is what a node asks for. A host answers such a connection itself, and does not relay it.
	noServerName = ""
)

// Dial opens a verified connection with an application protocol: h2 or http/1.1. With nil credentials, the
// connection is plain TCP. An error of the handshake is a *net.OpError of "dial", unless it is a timeout.
func (t *TLS) Dial(ctx context.Context, address, protocol string) (net.Conn, error) {
	if t == nil {
		return dialTCP(ctx, address)
	}

	if t.VerifyNode != nil {
		verifyKey := func(chain []*x509.Certificate) error { return t.VerifyNode(ctx, address, KeyOf(chain[0])) }
		return t.dial(ctx, address, noServerName, protocol, verifyKey)
	}

	// A former server has the key of a replaced CA, so no certificate of that CA proves anything.
	if t.Replaced() {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: &tls.CertificateVerificationError{Err: ErrReplaced}}
	}
	return t.dial(ctx, address, ServerName, protocol, t.verifyServer)
}

// DialKey opens an HTTP/1.1 connection to the node that has a key. An empty key accepts any node.
func (t *TLS) DialKey(ctx context.Context, address, key string) (net.Conn, error) {
	raw, err := dialTCP(ctx, address)
	if err != nil {
		return nil, err
	}
	return t.HandshakeKey(ctx, raw, address, key)
}

// HandshakeKey is DialKey for a TCP connection that the caller has opened to address. After an error, raw is closed.
func (t *TLS) HandshakeKey(ctx context.Context, raw net.Conn, address, key string) (net.Conn, error) {
	return t.handshake(ctx, raw, address, noServerName, "http/1.1", func(chain []*x509.Certificate) error {
		if key != "" && KeyOf(chain[0]) != key {
			return fmt.Errorf("the node at %s has another key", address)
		}
		return nil
	})
}

// Probe returns the subject in the certificate of the node that has a key.
func (t *TLS) Probe(ctx context.Context, address, key string) (Subject, error) {
	conn, err := t.DialKey(ctx, address, key)
	if err != nil {
		return Subject{}, err
	}
	defer conn.Close()

	if t == nil {
		return Subject{}, nil
	}
	return SubjectOf(conn.(*tls.Conn).ConnectionState().PeerCertificates[0]), nil
}

func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: connectTimeout, KeepAlive: keepAliveInterval, Control: segment.Limit}
	return dialer.DialContext(ctx, "tcp", address)
}

// dial opens a connection whose certificates verify has accepted, or a plain one if t is nil.
func (t *TLS) dial(ctx context.Context, address, serverName, protocol string, verify func([]*x509.Certificate) error) (net.Conn, error) {
	raw, err := dialTCP(ctx, address)
	if err != nil {
		return nil, err
	}
	return t.handshake(ctx, raw, address, serverName, protocol, verify)
}

// handshake is the part of dial that follows the TCP connection.
func (t *TLS) handshake(ctx context.Context, raw net.Conn, address, serverName, protocol string, verify func([]*x509.Certificate) error) (net.Conn, error) {
	if t == nil {
		return raw, nil
	}

	raw = t.track(raw) // before the key is read, so that Rekey misses no connection
	conn := tls.Client(raw, t.clientConfig(serverName, protocol, verify))

	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		if ctx.Err() != nil {
			return nil, fmt.Errorf("%s accepts connections, but does not respond", address)
		}
		// The operation "dial" shows the caller that no request was sent, so it may try another server.
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: raw.RemoteAddr(), Err: err}
	}
	return conn, nil
}

func (t *TLS) clientConfig(serverName, protocol string, verify func([]*x509.Certificate) error) *tls.Config {
	config := &tls.Config{
		MinVersion:         tls.VersionTLS13,
		ServerName:         serverName,
		NextProtos:         []string{protocol},
		InsecureSkipVerify: true, // VerifyConnection replaces the default verification
		VerifyConnection: func(state tls.ConnectionState) error {
			if err := verify(state.PeerCertificates); err != nil {
				return &tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: err}
			}
			return nil
		},
	}
	if pair := t.pair.Load(); pair != nil { // a client with only a token has no key
		config.Certificates = []tls.Certificate{*pair}
	}
	return config
}

// ErrOtherCA is the error for a node of another cluster.
var ErrOtherCA = errors.New("the node does not have the CA that the token or the fingerprint names")

// verifyServer accepts the certificate of a server of the cluster.
func (t *TLS) verifyServer(chain []*x509.Certificate) error {
	leaf := chain[0]
	t.noteNotice(leaf)
	if t.replaced.Load() {
		return ErrReplaced
	}

	// The pool is never nil, because that would mean the roots of the system.
	roots := x509.NewCertPool()
	switch {
	case t.token != nil: // a token has only the hash of the CA, so the server sends the certificate
		ca := chain[len(chain)-1]
		if hash(ca.Raw) != t.token.CA {
			return ErrOtherCA
		}
		roots.AddCert(ca)
	case t.roots != nil:
		roots = t.roots
	case t.CA() != nil:
		roots.AddCert(t.CA())
	}

	// Only servers have ServerName, so a host can't pose as one.
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: ServerName})
	return err
}
