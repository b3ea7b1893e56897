package client

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/proto/segment"
	"github.com/blixard/blixard/rpc/mtls"
)

// Client calls the servers of a cluster. The client stays with one server, and moves to the next if
// that server:
//   - can't be reached, or returns UNAVAILABLE;
//   - accepts a call but doesn't respond in time;
//   - doesn't begin a stream, or stops reading an upload.
//
// A client that changes several VMs also moves to the leader, if it has that address and can reach it.
//
// A mutation without a request id gets one, so that it is executed once despite retries. Retries
// continue until the context ends, or for 30 s if it has no deadline. FollowResources and FollowLogs
// resume interrupted streams.
type Client struct {
	// API is the public API.
	API API

	servers serverList
	cursor  Cursor
	// revision of the cluster in the last answer; 0: none yet.
	revision atomic.Uint64
	scheme   string
	bearer   string
	http     *http.Transport
	duplex   *http.Transport

	// ResponseTimeout is how long one of several servers may take to respond (default 5 s). After most
	// servers were too slow for a unary call, its further attempts get four times as long.
	ResponseTimeout time.Duration
	// UploadTimeout is how long a server may accept no data of an upload (default 15 s).
	UploadTimeout time.Duration
	// IdleTimeout is how long an open stream may have no messages (default 12 s).
	IdleTimeout time.Duration
	// Interrupted, if set, is called when a stream that is followed has been interrupted for
	// some seconds, with the reason.
	Interrupted func(error)
	// Delayed, if set, is called before each retry of a read, or of the opening of a stream, that has had no
	// result for some seconds. The argument is the last error. Several goroutines may call it at once.
	Delayed func(error)
}

const (
	// DefaultTimeout limits a unary call whose context has no deadline.
	DefaultTimeout = 30 * time.Second
	// connectRetryTime is how long a call is retried while no server accepts connections.
	connectRetryTime = 2 * time.Second
	// noticeableDelay is the time after which Delayed is called. An election is usually shorter.
	noticeableDelay = 3 * time.Second
	// responseTimeout is how long one of several servers may take to respond. The kernel still accepts
	// connections for a server that hangs.
	responseTimeout = 5 * time.Second
	// streamIdleTimeout is how long an open stream may pause: servers send a heartbeat every
	// 3 s.
	streamIdleTimeout = 12 * time.Second
)

// Dial makes a client of the servers at these addresses: HOST:PORT, or unix:///PATH for the socket
// of a node on this machine, which needs no TLS. Nothing is sent yet. The client calls only these
// addresses, unless FollowServers is called.
func Dial(servers []string, t *mtls.TLS) *Client {
	c := &Client{
		scheme:          t.Scheme(),
		bearer:          t.Bearer(),
		http:            Transport(t),
		duplex:          DuplexTransport(t),
		ResponseTimeout: responseTimeout,
		UploadTimeout:   uploadTimeout,
		IdleTimeout:     streamIdleTimeout,
	}
	c.servers.list.Store(&servers)
	c.http.DialContext = dialUnix(c.http.DialContext)
	c.duplex.DialContext = c.http.DialContext

	c.API = NewAPI(&http.Client{Transport: c}, c.baseURL(), c.clientOptions())
	return c
}

// baseURL has a placeholder for its host, which the Cursor replaces with the address of a server.
func (c *Client) baseURL() string { return c.scheme + "://blixard" }

func (c *Client) clientOptions() connect.ClientOption {
	return connect.WithClientOptions(Plain(), connect.WithInterceptors(connect.UnaryInterceptorFunc(c.retryInterceptor)))
}

// Service returns a client of a service that is not in API, with the retries of c.
func Service[T any](c *Client, newClient func(connect.HTTPClient, string, ...connect.ClientOption) T) T {
	return newClient(&http.Client{Transport: c}, c.baseURL(), c.clientOptions())
}

// Close drops the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Plain disables compressed responses, which cost more time than they save.
func Plain() connect.ClientOption { return connect.WithAcceptCompression("gzip", nil, nil) }

// Transport returns an HTTP/1.1 transport, which is fastest for many small calls.
func Transport(t *mtls.TLS) *http.Transport {
	dialer := &net.Dialer{Timeout: 3 * time.Second, KeepAlive: 5 * time.Second, Control: segment.Limit}
	transport := &http.Transport{
		Protocols:           new(http.Protocols),
		DialContext:         dialer.DialContext,
		MaxIdleConnsPerHost: 512,
		IdleConnTimeout:     time.Minute,
		DisableCompression:  true,
	}
	transport.Protocols.SetHTTP1(true)

	// The protocol is chosen at each dial, because the caller may replace Protocols, as DuplexTransport does.
	transport.DialTLSContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		if !transport.Protocols.HTTP1() {
			return t.Dial(ctx, address, "h2")
		}
		return t.Dial(ctx, address, "http/1.1")
	}
	return transport
}

// IsDuplex reports whether the server of a call may respond while the client still sends.
func IsDuplex(r *http.Request) bool {
	return r.URL.Path == blixardv1connect.GuestServiceExecVMProcedure || r.URL.Path == blixardv1connect.GuestServiceCopyToVMProcedure
}

// DuplexTransport returns an HTTP/2 transport with one connection for each call. On a shared
// connection, a guest that does not read would use up the window of all calls.
func DuplexTransport(t *mtls.TLS) *http.Transport {
	duplex := Transport(t)
	duplex.Protocols = new(http.Protocols)
	duplex.DisableKeepAlives = true
	duplex.Protocols.SetHTTP2(true)
	duplex.Protocols.SetUnencryptedHTTP2(true)
	return duplex
}

// RoundTrip sends a request to the current server, and tries the next ones if the connection fails.
func (c *Client) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := c.send(r)
	if err != nil {
		return nil, err
	}
	c.learnServers(resp)
	return resp, nil
}

// watchedProcedures are the streams that are safe to open again, and whose servers send heartbeats.
var watchedProcedures = map[string]bool{
	blixardv1connect.VMServiceStreamVMLogsProcedure:     true,
	blixardv1connect.FlakeServiceEvaluateFlakeProcedure: true,
	blixardv1connect.WatchServiceWatchProcedure:         true,
}

func (c *Client) send(r *http.Request) (*http.Response, error) {
	servers := c.servers.get()
	if len(servers) == 0 {
		return nil, errors.New("no server is set: use at least one HOST:PORT")
	}

	r = c.withHeaders(r)
	switch {
	case IsDuplex(r):
		return c.cursor.Send(c.duplex, r, servers)
	case watchedProcedures[r.URL.Path]:
		return c.cursor.sendWatched(c.http, r, servers, c.ResponseTimeout, c.IdleTimeout)
	default:
		return c.cursor.Send(c.http, r, servers)
	}
}

// withHeaders returns a copy of a request with the client's token, and with the ids in the request's context.
// A RoundTripper must not change the original.
func (c *Client) withHeaders(r *http.Request) *http.Request {
	ctx := r.Context()
	out := r.WithContext(ctx)
	out.Header = maps.Clone(r.Header)

	if c.bearer != "" {
		out.Header.Set("Authorization", "Bearer "+c.bearer)
	}
	if id, ok := ctx.Value(requestIDKey{}).(string); ok {
		out.Header.Set(requestIDHeader, id)
	}
	if id, ok := ctx.Value(ifSessionKey{}).(string); ok {
		out.Header.Set(IfSessionHeader, id)
	}
	return out
}
