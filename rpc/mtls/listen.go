package mtls

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"

	"github.com/blixard/blixard/proto/segment"
)

// maxRelays bounds the connections that a host passes on at a time.
const maxRelays = 1024

// Protocol shares the port of a node with TLS.
type Protocol struct {
	// Marker is the first byte of its connections.
	Marker byte
	// Accept gets an unauthenticated connection after that byte. The connection is closed when Accept returns.
	Accept func(*net.TCPConn)
}

// Listen opens the port of a node. Any client completes the handshake, which only proves its key.
//
// While relayTo returns addresses, a connection for ServerName is passed to the first reachable
// one, unopened. So a host never sees the requests or the token of a user.
func Listen(address string, t *TLS, relayTo func() []string, others ...Protocol) (net.Listener, error) {
	inner, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}

	l := &listener{Listener: inner, relayTo: relayTo, others: others, relays: make(chan struct{}, maxRelays)}
	l.closed, l.cancel = context.WithCancel(context.Background())
	return tls.NewListener(l, &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{"h2", "http/1.1"},
		ClientAuth:             tls.RequestClientCert, // package gate decides by the key, and a client with a token has none
		SessionTicketsDisabled: true,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.pair.Load(), nil },
		// This is the first hook that sees the name that a client asks for. It changes no configuration.
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) { return nil, l.route(hello) },
	}), nil
}

type listener struct {
	net.Listener
	relayTo func() []string
	others  []Protocol
	relays  chan struct{}   // has one token for each relayed connection
	closed  context.Context // ends at Close
	cancel  context.CancelFunc
}

func (l *listener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &recordingConn{Conn: conn, others: l.others}, nil
}

func (l *listener) Close() error {
	l.cancel()
	return l.Listener.Close()
}

// recordingConn keeps the bytes that are read until the client's hello is complete, so that a relay can send them
// again. If the first byte is the marker of another protocol, that protocol gets the connection.
type recordingConn struct {
	net.Conn
	others   []Protocol // nil after the first byte
	hello    []byte
	complete bool
}

func (c *recordingConn) Read(b []byte) (int, error) {
	// The first byte is read alone, because the data after a marker belongs to its protocol.
	if c.others != nil && len(b) > 0 {
		b = b[:1]
	}
	n, err := c.Conn.Read(b)
	if n == 0 {
		return 0, err
	}

	for _, protocol := range c.others {
		if b[0] == protocol.Marker {
			protocol.Accept(c.Conn.(*net.TCPConn))
			_ = c.Close() // the protocol may have closed it
			return 0, io.EOF
		}
	}
	c.others = nil

	if !c.complete {
		c.hello = append(c.hello, b[:n]...)
	}
	return n, err
}

// stopRecording returns the bytes of the client's hello.
func (c *recordingConn) stopRecording() []byte {
	hello := c.hello
	c.hello = nil
	c.complete = true
	return hello
}

// errNotAnswered ends this node's handshake with a connection that it does not answer.
var errNotAnswered = errors.New("the connection was for a server")

// route returns nil for a connection that this node answers. route relays any other one until it ends.
func (l *listener) route(hello *tls.ClientHelloInfo) error {
	client := hello.Conn.(*recordingConn)
	recorded := client.stopRecording()

	// Only a client that trusts the CA asks for ServerName. A member verifies the key, and sends no name.
	if hello.ServerName != ServerName {
		return nil
	}
	servers := l.relayTo()
	if len(servers) == 0 {
		return nil
	}

	defer client.Close()
	select {
	case l.relays <- struct{}{}:
		defer func() { <-l.relays }()
	default: // anyone can connect, so the connections above maxRelays are dropped
		return errNotAnswered
	}

	dialer := &net.Dialer{Timeout: connectTimeout, Control: segment.Limit}
	for _, address := range servers {
		server, err := dialer.DialContext(l.closed, "tcp", address)
		if err == nil {
			l.relay(client.Conn, server, recorded)
			break
		}
	}
	return errNotAnswered
}

// relay sends the hello of a client to a server, and then copies in both directions until one of them ends. Errors
// are not reported, because the TLS between the two detects a connection that ends early.
func (l *listener) relay(client, server net.Conn, hello []byte) {
	defer server.Close()
	stopClosing := context.AfterFunc(l.closed, func() { _ = server.Close() })
	defer stopClosing()

	client.SetDeadline(time.Time{}) // the HTTP server has set one for the handshake
	if _, err := server.Write(hello); err != nil {
		return
	}

	go func() {
		_, _ = io.Copy(server, client)
		_ = server.Close() // ends the other direction
	}()
	_, _ = io.Copy(client, server)
}
