package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
)

// Cursor remembers which of several servers answered last.
type Cursor struct{ at atomic.Uint32 }

// maxSmallBody is the size up to which a body is copied. Package http sends the header and the body
// in one packet only if it recognizes the body as memory.
const maxSmallBody = 4 << 10

// Send sends a request to the current server, and tries the next ones if the connection fails. A
// request that may have arrived is never repeated here, because only the caller has its request id.
func (c *Cursor) Send(t http.RoundTripper, r *http.Request, servers []string) (*http.Response, error) {
	has := r.Body != nil && r.Body != http.NoBody
	var small []byte
	var err error
	if has && r.GetBody != nil && r.ContentLength > 0 && r.ContentLength <= maxSmallBody {
		small = make([]byte, r.ContentLength)
		has = false
		_, err = io.ReadFull(r.Body, small)
		r.Body.Close()
		if err != nil {
			return nil, err
		}
	}
	for range servers {
		at := c.at.Load()
		out := r.WithContext(r.Context()) // a shallow copy
		if small != nil {
			out.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(small)), nil }
			out.Body, _ = out.GetBody()
		}
		out.URL = urlAt(servers[int(at)%len(servers)], r.URL)
		out.Host = ""
		dropPlainToken(out)
		var b *body
		if has {
			b = &body{ReadCloser: r.Body}
			out.Body = b
		}
		var resp *http.Response
		if resp, err = t.RoundTrip(out); err == nil {
			if has {
				b.markSent()
			}
			return resp, nil
		}
		c.advanceFrom(at)
		if !isDial(err) || r.Context().Err() != nil {
			break
		}
	}
	if has {
		r.Body.Close()
	}
	return nil, err
}

// sendWatched opens a stream whose request is safe to repeat. A server that doesn't respond within
// begin is skipped. The open stream fails if it has no data for longer than pause.
func (c *Cursor) sendWatched(t http.RoundTripper, r *http.Request, servers []string, begin, pause time.Duration) (*http.Response, error) {
	var err error
	for range servers {
		at := c.at.Load()
		server := servers[int(at)%len(servers)]
		ctx, cancel := context.WithCancel(r.Context())
		out := r.Clone(ctx)
		out.URL = urlAt(server, r.URL)
		out.Host = ""
		dropPlainToken(out)
		if r.GetBody != nil {
			out.Body, err = r.GetBody()
			if err != nil {
				cancel()
				break
			}
		}
		late := time.AfterFunc(begin, cancel)
		var resp *http.Response
		resp, err = t.RoundTrip(out)
		if late.Stop() && err == nil {
			setIdleTimeout(resp, server, pause, cancel)
			return resp, nil
		}
		if err == nil {
			resp.Body.Close()
			err = context.Canceled
		}
		cancel()
		if r.Context().Err() != nil {
			break
		}
		if errors.Is(err, context.Canceled) {
			err = connect.NewError(connect.CodeUnavailable, fmt.Errorf("%s: %w", server, errNoResponse))
		}
		c.advanceFrom(at)
	}
	if r.Body != nil {
		r.Body.Close()
	}
	return nil, err
}

// dropPlainToken keeps a token from a Unix socket, which may belong to a host or to another cluster.
func dropPlainToken(r *http.Request) {
	if r.URL.Scheme != "https" {
		r.Header = r.Header.Clone()
		r.Header.Del("Authorization")
	}
}

// advanceFrom moves to the next server, unless another call has already done so.
func (c *Cursor) advanceFrom(from uint32) { c.at.CompareAndSwap(from, from+1) }

// isDial reports whether a request failed before any of it was sent.
func isDial(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// isTLS reports whether the client or the server refused the other's certificate, or
// only one of them uses TLS. The request wasn't read, and another attempt has the same
// result.
func isTLS(err error) bool {
	var op *net.OpError
	return errors.As(err, new(*tls.CertificateVerificationError)) || errors.Is(err, http.ErrSchemeMismatch) ||
		errors.As(err, new(tls.RecordHeaderError)) || errors.As(err, &op) && (op.Op == "remote error" || op.Op == "local error")
}
