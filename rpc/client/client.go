package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/mtls"
)

// Client asks the servers of a cluster. It stays with one server while that
// answers, and goes on to the next when it does not, or says UNAVAILABLE. A
// mutation without a request id gets one, and is tried again under it until the
// context ends (30 s, when it has no deadline): it happens once. Where there are
// several servers, one that takes a call and then is silent is left for the
// next; so is one that does not begin a stream of logs, or takes nothing of an
// upload any more. FollowResources and FollowLogs continue a stream that ends too early.
type Client struct {
	// API is the public API.
	API API

	servers []string
	cursor  Cursor
	// revision of the cluster in the last answer; 0: none yet.
	revision atomic.Uint64
	scheme   string
	bearer   string
	http     *http.Transport
	duplex   *http.Transport
	Silent   time.Duration // silentPatience
	Stuck    time.Duration // uploadStuck
	Quiet    time.Duration // quietPatience
	// Interrupted, if set, is called when a stream that is followed has been interrupted for
	// some seconds, with the reason.
	Interrupted func(error)
}

const (
	DefaultPatience = 30 * time.Second
	// refusedPatience is how long we go on when nobody listens anywhere.
	refusedPatience = 2 * time.Second
	// silentPatience is how long one of several servers may take over an answer.
	// One that is stopped or stuck still takes connections: its kernel does.
	silentPatience = 5 * time.Second
	// quietPatience is how long an open stream may pause: servers send a heartbeat every
	// 3 s.
	quietPatience = 12 * time.Second
)

// Dial makes a client of the servers at these addresses: HOST:PORT, or unix:///PATH for the socket
// of a node on this machine, which needs no TLS. Nothing is sent yet.
func Dial(servers []string, t *mtls.TLS) *Client {
	c := &Client{servers: servers, scheme: t.Scheme(), bearer: t.Bearer(), http: Transport(t), duplex: DuplexTransport(t), Silent: silentPatience, Stuck: uploadStuck, Quiet: quietPatience}
	c.http.DialContext = dialUnix(c.http.DialContext)
	c.duplex.DialContext = c.http.DialContext
	h := &http.Client{Transport: c}
	base := c.scheme + "://blixard"
	c.API = newAPI(h, base, c.options())
	return c
}

func (c *Client) options() connect.ClientOption {
	return connect.WithClientOptions(Plain(), connect.WithInterceptors(connect.UnaryInterceptorFunc(c.retry)))
}

// Service returns a client of a service that is not in API, with the retries of c.
func Service[T any](c *Client, newClient func(connect.HTTPClient, string, ...connect.ClientOption) T) T {
	return newClient(&http.Client{Transport: c}, c.scheme+"://blixard", c.options())
}

// Close drops the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Plain asks for no compression: it costs more than it saves here.
func Plain() connect.ClientOption { return connect.WithAcceptCompression("gzip", nil, nil) }

// Transport is HTTP/1.1, which for many small calls is the fastest.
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
	duplex.Protocols, duplex.DisableKeepAlives = new(http.Protocols), true
	duplex.Protocols.SetHTTP2(true)
	duplex.Protocols.SetUnencryptedHTTP2(true)
	return duplex
}

// RoundTrip sends a request to the server of the day, and to the next ones when
// it cannot be reached at all.
func (c *Client) RoundTrip(r *http.Request) (*http.Response, error) {
	if len(c.servers) == 0 {
		return nil, errors.New("no server is set: use at least one HOST:PORT")
	}
	if c.bearer != "" {
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", "Bearer "+c.bearer)
	}
	if id, ok := r.Context().Value(requestIDKey{}).(string); ok {
		r = r.WithContext(r.Context()) // a copy: the original is the caller's
		r.Header = r.Header.Clone()
		r.Header.Set(requestIDHeader, id)
	}
	if IsDuplex(r) {
		return c.cursor.Send(c.duplex, r, c.servers)
	}
	switch r.URL.Path {
	case blixardv1connect.VMServiceStreamVMLogsProcedure, blixardv1connect.FlakeServiceEvaluateFlakeProcedure, blixardv1connect.WatchServiceWatchProcedure:
		return c.cursor.sendWatched(c.http, r, c.servers, c.Silent, c.Quiet)
	}
	return c.cursor.Send(c.http, r, c.servers)
}

// retry is what a unary call does about UNAVAILABLE.
func (c *Client) retry(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		if _, ok := ctx.Deadline(); !ok {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, DefaultPatience)
			defer cancel()
		}
		id, mutation := requestID(req)
		if !mutation || id != "" {
			return c.repeat(ctx, next, req, mutation)
		}
		// The id is in a header: the caller may send the message again, as another change.
		var resp connect.AnyResponse
		err := c.Change(ctx, func(requestID string) (err error) {
			resp, err = c.repeat(context.WithValue(ctx, requestIDKey{}, requestID), next, req, true)
			return err
		})
		return resp, err
	}
}

// repeat makes a call until it is answered with something else than UNAVAILABLE.
func (c *Client) repeat(ctx context.Context, next connect.UnaryFunc, req connect.AnyRequest, mutation bool) (connect.AnyResponse, error) {
	refused, pause, seen := time.Now(), 10*time.Millisecond, false
	var last error // a server's own words
	distrusted := 0
	for {
		at := c.cursor.at.Load()
		resp, err := c.try(ctx, next, req)
		if err != nil && last != nil && (ctx.Err() != nil || connect.CodeOf(err) == connect.CodeDeadlineExceeded) {
			return nil, last // says more than the deadline does, which a server may notice first
		}
		if err == nil || ctx.Err() != nil || !again(err) {
			if detail := ErrorDetail(err); mutation && !seen && detail.GetReason() == "RequestIdExpired" {
				err = unexecutedError{err}
			}
			return resp, err
		}
		if detail := ErrorDetail(err); detail != nil {
			last = err
		}
		if isTLS(err) {
			if distrusted++; distrusted >= len(c.servers) {
				return nil, err
			}
		} else if !isDial(err) {
			refused, seen = time.Now(), mutation // it may have been executed: only a retry tells
		}
		if !seen && time.Since(refused) > refusedPatience {
			return nil, err
		}
		c.cursor.next(at)
		select {
		case <-ctx.Done():
			return nil, err // says more than the deadline does
		case <-time.After(pause/2 + rand.N(pause)):
		}
		pause = min(2*pause, 500*time.Millisecond)
	}
}

// try asks once. Of several servers, none may take all the time there is.
func (c *Client) try(ctx context.Context, next connect.UnaryFunc, req connect.AnyRequest) (connect.AnyResponse, error) {
	one, cancel := ctx, func() {}
	if len(c.servers) > 1 && !meantForOne[req.Spec().Procedure] {
		one, cancel = context.WithTimeout(ctx, c.Silent)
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

func (c *Client) noAnswer() error {
	return fmt.Errorf("no answer from %s in time", strings.Join(c.servers, ", "))
}

// meantForOne are the calls about the very node that is asked, without an id
// under which they could be repeated.
var meantForOne = map[string]bool{
	blixardv1connect.ClusterServiceCreateClusterProcedure: true,
	blixardv1connect.ClusterServiceJoinClusterProcedure:   true,
	blixardv1connect.ClusterServiceRejoinClusterProcedure: true,
}

// again says that a call may succeed when it is tried again: a server said
// UNAVAILABLE, or the connection broke, for which connect has several codes.
func again(err error) bool {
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
