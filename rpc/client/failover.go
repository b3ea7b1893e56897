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

// Cursor remembers which of several servers answered last. The zero value begins with the first server.
type Cursor struct {
	// at only grows. The current server is at modulo the number of servers.
	at atomic.Uint32
}

// serverAt returns the server for a value of Cursor.at.
func serverAt(servers []string, at uint32) string { return servers[int(at)%len(servers)] }

// maxSmallBody is the size up to which a body is copied. Package http sends the header and the body
// in one packet only if it recognizes the body as memory.
const maxSmallBody = 4 << 10

// Send sends a request to the current server, and tries the next ones if the connection fails. A
// request that may have arrived is never repeated here, because only the caller has its request id.
// servers must not be empty.
func (c *Cursor) Send(t http.RoundTripper, r *http.Request, servers []string) (*http.Response, error) {
	// Each attempt needs the body: a small one as a copy, and any other one still open.
	small, err := takeSmallBody(r)
	if err != nil {
		return nil, err
	}
	isStreamed := small == nil && hasBody(r)

	for range servers {
		at := c.at.Load()
		out := r.WithContext(r.Context()) // a shallow copy
		directTo(serverAt(servers, at), out)

		var streamed *body
		if isStreamed {
			streamed = &body{ReadCloser: r.Body}
			out.Body = streamed
		} else if small != nil {
			setBody(out, small)
		}

		var resp *http.Response
		resp, err = t.RoundTrip(out)
		if err == nil {
			if isStreamed {
				streamed.markSent()
			}
			return resp, nil
		}

		c.advanceFrom(at)
		mayHaveArrived := !isDial(err)
		if mayHaveArrived || r.Context().Err() != nil {
			break
		}
	}

	if isStreamed {
		_ = r.Body.Close() // a RoundTripper always closes the body
	}
	return nil, err
}

func hasBody(r *http.Request) bool { return r.Body != nil && r.Body != http.NoBody }

// takeSmallBody reads and closes the body of a request if it is small and in memory. For any other body, the result is nil.
func takeSmallBody(r *http.Request) ([]byte, error) {
	isInMemory := hasBody(r) && r.GetBody != nil
	isSmall := r.ContentLength > 0 && r.ContentLength <= maxSmallBody
	if !isInMemory || !isSmall {
		return nil, nil
	}

	defer r.Body.Close()
	content := make([]byte, r.ContentLength)
	if _, err := io.ReadFull(r.Body, content); err != nil {
		return nil, err
	}
	return content, nil
}

// setBody gives a request a body that package http recognizes as memory.
func setBody(r *http.Request, content []byte) {
	open := func() io.ReadCloser { return io.NopCloser(bytes.NewReader(content)) }
	r.Body = open()
	r.GetBody = func() (io.ReadCloser, error) { return open(), nil }
}

// sendWatched opens a stream whose request is safe to repeat. A server that doesn't respond within
// responseTimeout is skipped. The open stream fails if it has no data for longer than idleTimeout.
func (c *Cursor) sendWatched(t http.RoundTripper, r *http.Request, servers []string, responseTimeout, idleTimeout time.Duration) (*http.Response, error) {
	var err error
	for range servers {
		at := c.at.Load()
		server := serverAt(servers, at)
		ctx, cancel := context.WithCancel(r.Context())
		out := r.Clone(ctx)
		directTo(server, out)
		if r.GetBody != nil {
			out.Body, err = r.GetBody()
			if err != nil {
				cancel()
				break
			}
		}

		var resp *http.Response
		resp, err = roundTripWithin(t, out, responseTimeout, cancel)
		if err == nil {
			setIdleTimeout(resp, server, idleTimeout, cancel)
			return resp, nil
		}

		cancel()
		if r.Context().Err() != nil {
			break
		}
		if errors.Is(err, context.Canceled) { // by the timeout, because the caller's context has not ended
			err = connect.NewError(connect.CodeUnavailable, fmt.Errorf("%s: %w", server, errNoResponse))
		}
		c.advanceFrom(at)
	}

	if r.Body != nil {
		_ = r.Body.Close() // a RoundTripper always closes the body
	}
	return nil, err
}

// roundTripWithin sends a request, and calls cancel unless the response begins in time. cancel must end the
// request's context, so the error is context.Canceled then.
func roundTripWithin(t http.RoundTripper, r *http.Request, timeout time.Duration, cancel context.CancelFunc) (*http.Response, error) {
	timer := time.AfterFunc(timeout, cancel)
	resp, err := t.RoundTrip(r)
	isInTime := timer.Stop()
	if err != nil {
		return nil, err
	}
	if !isInTime {
		_ = resp.Body.Close()
		return nil, context.Canceled
	}
	return resp, nil
}

// directTo points the copy of a request at a server.
func directTo(server string, r *http.Request) {
	r.URL = urlAt(server, r.URL)
	r.Host = ""

	// A Unix socket must not get the token, because it may belong to a host or to another cluster.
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
	isServerRefused := errors.As(err, new(*tls.CertificateVerificationError))
	isMismatch := errors.Is(err, http.ErrSchemeMismatch) || errors.As(err, new(tls.RecordHeaderError))
	if isServerRefused || isMismatch {
		return true
	}

	// Package tls reports an alert that it has received or sent with these operations.
	op, ok := errors.AsType[*net.OpError](err)
	return ok && (op.Op == "remote error" || op.Op == "local error")
}
