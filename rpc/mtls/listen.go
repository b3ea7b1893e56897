package mtls

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"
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
		ClientAuth:             tls.RequestClientCert,
		SessionTicketsDisabled: true,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.pair.Load(), nil },
		GetConfigForClient:     func(hello *tls.ClientHelloInfo) (*tls.Config, error) { return nil, l.route(hello) },
	}), nil
}

type listener struct {
	net.Listener
	relayTo func() []string
	others  []Protocol
	relays  chan struct{}
	closed  context.Context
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

// recordingConn keeps the bytes that are read until the client's hello is complete.
type recordingConn struct {
	net.Conn
	others   []Protocol // nil after the first byte
	hello    []byte
	complete bool
}

func (c *recordingConn) Read(b []byte) (int, error) {
	if c.others != nil && len(b) > 0 {
		b = b[:1]
	}
	n, err := c.Conn.Read(b)
	for _, p := range c.others {
		if n > 0 && b[0] == p.Marker {
			p.Accept(c.Conn.(*net.TCPConn))
			c.Close()
			return 0, io.EOF
		}
	}
	if n > 0 {
		c.others = nil
	}
	if !c.complete {
		c.hello = append(c.hello, b[:n]...)
	}
	return n, err
}

var errRelayed = errors.New("the connection was for a server")

// route returns nil for a connection that this node answers. route relays any other one until it ends.
func (l *listener) route(hello *tls.ClientHelloInfo) error {
	client := hello.Conn.(*recordingConn)
	recorded := client.hello
	client.hello = nil
	client.complete = true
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
	default:
		return errRelayed
	}
	for _, address := range servers {
		if server, err := (&net.Dialer{Timeout: connectTimeout}).DialContext(l.closed, "tcp", address); err == nil {
			l.relay(client.Conn, server, recorded)
			break
		}
	}
	return errRelayed
}

func (l *listener) relay(client, server net.Conn, hello []byte) {
	defer server.Close()
	defer context.AfterFunc(l.closed, func() { server.Close() })()
	client.SetDeadline(time.Time{})
	if _, err := server.Write(hello); err != nil {
		return
	}
	go func() {
		io.Copy(server, client)
		server.Close()
	}()
	io.Copy(client, server)
}
