package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/proto/vocab"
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
	revision        atomic.Uint64
	scheme          string
	bearer          string
	http            *http.Transport
	duplex          *http.Transport
	ResponseTimeout time.Duration // how long one of several servers may take to respond
	UploadTimeout   time.Duration // how long a server may accept no data of an upload
	IdleTimeout     time.Duration // how long an open stream may have no messages
	// Interrupted, if set, is called when a stream that is followed has been interrupted for
	// some seconds, with the reason.
	Interrupted func(error)
}

const (
	DefaultTimeout = 30 * time.Second
	// connectRetryTime is how long a call is retried while no server accepts connections.
	connectRetryTime = 2 * time.Second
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
	c := &Client{scheme: t.Scheme(), bearer: t.Bearer(), http: Transport(t), duplex: DuplexTransport(t), ResponseTimeout: responseTimeout,
		UploadTimeout: uploadTimeout, IdleTimeout: streamIdleTimeout}
	c.servers.list.Store(&servers)
	c.http.DialContext = dialUnix(c.http.DialContext)
	c.duplex.DialContext = c.http.DialContext
	h := &http.Client{Transport: c}
	base := c.scheme + "://blixard"
	c.API = newAPI(h, base, c.clientOptions())
	return c
}

func (c *Client) clientOptions() connect.ClientOption {
	return connect.WithClientOptions(Plain(), connect.WithInterceptors(connect.UnaryInterceptorFunc(c.retryInterceptor)))
}

// Service returns a client of a service that is not in API, with the retries of c.
func Service[T any](c *Client, newClient func(connect.HTTPClient, string, ...connect.ClientOption) T) T {
	return newClient(&http.Client{Transport: c}, c.scheme+"://blixard", c.clientOptions())
}

// Close drops the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Plain disables compressed responses, which cost more time than they save.
func Plain() connect.ClientOption { return connect.WithAcceptCompression("gzip", nil, nil) }

// Transport returns an HTTP/1.1 transport, which is fastest for many small calls.
func Transport(t *mtls.TLS) *http.Transport {
	p := new(http.Protocols)
	p.SetHTTP1(true)
	transport := &http.Transport{
		Protocols:           p,
		DialContext:         (&net.Dialer{Timeout: 3 * time.Second, KeepAlive: 5 * time.Second}).DialContext,
		MaxIdleConnsPerHost: 512,
		IdleConnTimeout:     time.Minute,
		DisableCompression:  true,
	}
	transport.DialTLSContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		if !transport.Protocols.HTTP1() { // the caller has changed them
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
	if err == nil {
		c.learnServers(resp)
	}
	return resp, err
}

func (c *Client) send(r *http.Request) (*http.Response, error) {
	if len(c.servers.get()) == 0 {
		return nil, errors.New("no server is set: use at least one HOST:PORT")
	}
	r = r.WithContext(r.Context()) // the original is the caller's
	r.Header = maps.Clone(r.Header)
	if c.bearer != "" {
		r.Header.Set("Authorization", "Bearer "+c.bearer)
	}
	if id, ok := r.Context().Value(requestIDKey{}).(string); ok {
		r.Header.Set(requestIDHeader, id)
	}
	if id, ok := r.Context().Value(ifSessionKey{}).(string); ok {
		r.Header.Set(IfSessionHeader, id)
	}
	if IsDuplex(r) {
		return c.cursor.Send(c.duplex, r, c.servers.get())
	}
	switch r.URL.Path {
	case blixardv1connect.VMServiceStreamVMLogsProcedure, blixardv1connect.FlakeServiceEvaluateFlakeProcedure, blixardv1connect.WatchServiceWatchProcedure:
		return c.cursor.sendWatched(c.http, r, c.servers.get(), c.ResponseTimeout, c.IdleTimeout)
	}
	return c.cursor.Send(c.http, r, c.servers.get())
}

// retryInterceptor adds a default deadline, a request id and retries to unary calls.
func (c *Client) retryInterceptor(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		if _, ok := ctx.Deadline(); !ok {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, DefaultTimeout)
			defer cancel()
		}
		id, mutation := requestID(req)
		if mutation {
			c.approachLeader(req.Spec().Procedure)
		}
		if !mutation || id != "" {
			return c.callWithRetries(ctx, next, req, mutation)
		}
		// The id is in a header: the caller may send the message again, as another change.
		var resp connect.AnyResponse
		err := c.Change(ctx, func(requestID string) (err error) {
			resp, err = c.callWithRetries(context.WithValue(ctx, requestIDKey{}, requestID), next, req, true)
			return err
		})
		return resp, err
	}
}

// callWithRetries repeats a call at the next server until it succeeds, fails permanently or ctx
// ends.
func (c *Client) callWithRetries(ctx context.Context, next connect.UnaryFunc, req connect.AnyRequest, mutation bool) (connect.AnyResponse, error) {
	refused := time.Now()
	pause := 10 * time.Millisecond
	seen := false
	var last error // the last refusal of a server
	tlsFailures := 0
	for {
		at := c.cursor.at.Load()
		resp, err := c.callOnce(ctx, next, req)
		if err != nil && last != nil && (ctx.Err() != nil || connect.CodeOf(err) == connect.CodeDeadlineExceeded) {
			return nil, last // more useful than the deadline, which a server may notice first
		}
		if err == nil || ctx.Err() != nil || !isRetryable(err) {
			if detail := ErrorDetail(err); mutation && !seen && vocab.ErrorReasonOf(detail) == vocab.ErrorRequestIDExpired {
				err = unexecutedError{err}
			}
			return resp, err
		}
		if detail := ErrorDetail(err); detail != nil {
			last = err
		}
		if isTLS(err) {
			tlsFailures++
			if tlsFailures >= len(c.servers.get()) {
				return nil, err
			}
		} else if !isDial(err) {
			// it may have been executed: only a retry tells
			refused = time.Now()
			seen = mutation
		}
		if !seen && time.Since(refused) > connectRetryTime {
			return nil, err
		}
		c.cursor.advanceFrom(at)
		select {
		case <-ctx.Done():
			return nil, err // more useful than the deadline
		case <-time.After(pause/2 + rand.N(pause)):
		}
		pause = min(2*pause, 500*time.Millisecond)
	}
}

// callOnce makes one attempt. With several servers, the attempt has its own timeout, so that time
// remains for the others.
func (c *Client) callOnce(ctx context.Context, next connect.UnaryFunc, req connect.AnyRequest) (connect.AnyResponse, error) {
	one := ctx
	cancel := func() {}
	if len(c.servers.get()) > 1 && !nodeSpecific[req.Spec().Procedure] {
		one, cancel = context.WithTimeout(ctx, c.ResponseTimeout)
	}
	defer cancel()
	resp, err := next(one, req)
	if revision, _ := strconv.ParseUint(headerOf(resp, err).Get(revisionHeader), 10, 64); revision != 0 {
		c.revision.Store(revision)
	}
	detail := ErrorDetail(err)
	switch {
	case err == nil || connect.CodeOf(err) != connect.CodeDeadlineExceeded || detail != nil:
		return resp, err
	case ctx.Err() == nil && one != ctx:
		return nil, connect.NewError(connect.CodeUnavailable, c.noAnswer())
	case !connect.IsWireError(err):
		return nil, connect.NewError(connect.CodeDeadlineExceeded, c.noAnswer())
	}
	return nil, err
}

// NoAnswerError is the cause of a call that no server has answered before its deadline.
type NoAnswerError struct {
	// Servers has the addresses of all servers of the client.
	Servers []string
}

func (e *NoAnswerError) Error() string {
	return fmt.Sprintf("no answer from %s in time", strings.Join(e.Servers, ", "))
}

func (c *Client) noAnswer() error { return &NoAnswerError{Servers: slices.Clone(c.servers.get())} }

// nodeSpecific lists the calls that change the called node itself, and have no request id for a
// retry.
var nodeSpecific = map[string]bool{
	blixardv1connect.ClusterServiceCreateClusterProcedure: true,
	blixardv1connect.ClusterServiceJoinClusterProcedure:   true,
	blixardv1connect.ClusterServiceRejoinClusterProcedure: true,
}

// isRetryable reports whether a server returned UNAVAILABLE, or the connection broke. Connect has
// several codes for a broken connection.
func isRetryable(err error) bool {
	switch connect.CodeOf(err) {
	case connect.CodeUnavailable:
		return true
	case connect.CodeCanceled, connect.CodeUnknown:
		return !connect.IsWireError(err)
	}
	return false
}

// headerOf returns the header of an answer, which may be an error.
func headerOf(resp connect.AnyResponse, err error) http.Header {
	var e *connect.Error
	switch {
	case err == nil:
		return resp.Header()
	case errors.As(err, &e):
		return e.Meta()
	}
	return nil
}

// requestIDKey is the key of a request id that the client has made, in the context of a call.
type requestIDKey struct{}

// requestID returns the field request_id of a mutation, and reports whether the
// request is one.
func requestID(req connect.AnyRequest) (id string, mutation bool) {
	m, ok := req.Any().(interface{ GetRequestId() string })
	if !ok {
		return "", false
	}
	return m.GetRequestId(), true
}
