package rpc

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"regexp"
	"time"

	"github.com/blixard/blixard/rpc/peer"
)

// Nix closures travel between hosts as frames, like logs (logs_remote.go). The data is the output of
// `nix-store --export`, which only the receiver's Nix parses.
const (
	closurePath = "/blixard.internal/v1/closure"

	closureData   = 0
	closureEnd    = 1 // followed by the error, or by nothing on success
	closureAbsent = 2 // the path is missing, which was noticed after the start of the stream

	closureBeat        = 3 * time.Second
	closureIdleTimeout = 15 * time.Second
	// closureStalled is how long the receiver may stop reading. The receiver's disk may be slow, but an
	// export process is blocked during that time.
	closureStalled = 5 * time.Minute
)

// storePath matches a path in a Nix store: the store's directory, a hash in Nix's base 32, and a
// name.
var storePath = regexp.MustCompile(`^(/[A-Za-z0-9_+][A-Za-z0-9._+-]*)+/[0-9abcdfghijklmnpqrsvwxyz]{32}-[A-Za-z0-9+._?=-]{1,211}$`)

func checkStorePath(p string) error {
	if len(p) > 1024 || !storePath.MatchString(p) {
		return fmt.Errorf("%.100q is not a path in a Nix store", p)
	}
	return nil
}

// serveClosure streams a closure to another node. An error before the first byte becomes the HTTP
// status, and a later one the last frame.
func (s *Server) serveClosure(w http.ResponseWriter, r *http.Request) {
	path := r.URL.Query().Get("path")
	if err := checkStorePath(path); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if s.cfg.Closures == nil {
		http.Error(w, "this node can't build", http.StatusNotFound)
		return
	}
	s.serveFrames(w, r, func(ctx context.Context, w io.Writer) error { return s.cfg.Closures.Export(ctx, path, w) })
}

// serveFrames streams what export writes, with heartbeats. Fetcher.openFrames reads it.
func (s *Server) serveFrames(w http.ResponseWriter, r *http.Request, export func(context.Context, io.Writer) error) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	out, in := io.Pipe()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		in.CloseWithError(export(ctx, in))
	}()
	control, begun := http.NewResponseController(w), false
	write := func(payload ...byte) error {
		begun = true
		if r.Context().Err() == nil { // otherwise the gate has set a deadline
			control.SetWriteDeadline(time.Now().Add(closureStalled))
		}
		if _, err := w.Write(peer.AppendFrame(nil, payload)); err != nil {
			return err
		}
		return control.Flush()
	}
	err := s.pumpStream(ctx, out, func(b []byte, _ string) error {
		return write(append([]byte{closureData}, b...)...)
	}, func() error { return write() })
	cancel()
	<-ended
	err = explainEnd(r.Context(), err)
	absent := errors.Is(err, fs.ErrNotExist)
	switch {
	case begun && absent:
		write(closureAbsent)
	case begun && err != nil:
		write(append([]byte{closureEnd}, err.Error()...)...)
	case absent:
		http.Error(w, "this node does not have the path", http.StatusNotFound)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	default:
		write(closureEnd)
	}
}

// Closure opens the closure of a store path on another host. The error is fs.ErrNotExist if that
// host no longer has it. If the transfer is incomplete, the reader returns an error other than
// io.EOF.
func (f *Fetcher) Closure(ctx context.Context, address, storePath string) (io.ReadCloser, error) {
	if err := checkStorePath(storePath); err != nil {
		return nil, err
	}
	return f.openFrames(ctx, address, closurePath, url.Values{"path": {storePath}}, storePath)
}

// openFrames opens a stream of serveFrames. what names the content in errors.
func (f *Fetcher) openFrames(ctx context.Context, address, path string, query url.Values, what string) (io.ReadCloser, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	c := &closure{address: address, path: what, ctx: ctx, cancel: cancel}
	c.watchdog = time.AfterFunc(closureIdleTimeout, func() { cancel(fmt.Errorf("received no data for %s", closureIdleTimeout)) })
	u := url.URL{Scheme: f.tls.Scheme(), Host: address, Path: path, RawQuery: query.Encode()}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		c.Close()
		return nil, err
	}
	resp, err := f.http.Do(req)
	c.watchdog.Stop()
	if err != nil {
		defer c.Close()
		return nil, c.wrapError(err)
	}
	c.body, c.frames = resp.Body, bufio.NewReaderSize(resp.Body, 64<<10)
	if resp.StatusCode == http.StatusOK {
		return c, nil
	}
	defer c.Close()
	if resp.StatusCode == http.StatusNotFound {
		return nil, c.wrapError(fs.ErrNotExist)
	}
	c.watchdog.Reset(closureIdleTimeout)
	why, _ := io.ReadAll(io.LimitReader(resp.Body, 500))
	return nil, c.wrapError(fmt.Errorf("%s (%s)", bytes.TrimSpace(why), resp.Status))
}

// closure reads the data from a stream of frames.
type closure struct {
	address, path string
	ctx           context.Context
	cancel        context.CancelCauseFunc
	watchdog      *time.Timer
	body          io.Closer
	frames        *bufio.Reader
	buf           bytes.Buffer
	rest          []byte
	err           error
}

// Read waits at most closureIdleTimeout for each frame. The timeout doesn't run between calls, so
// the caller may be slow.
func (c *closure) Read(b []byte) (int, error) {
	for len(c.rest) == 0 && c.err == nil {
		c.watchdog.Reset(closureIdleTimeout)
		err := peer.ReadFrame(c.frames, &c.buf, peer.Chunk)
		c.watchdog.Stop()
		frame := c.buf.Bytes()
		switch {
		case err == io.EOF:
			c.err = c.wrapError(io.ErrUnexpectedEOF)
		case err != nil:
			c.err = c.wrapError(err)
		case len(frame) == 0:
		case frame[0] == closureData:
			c.rest = frame[1:]
		case frame[0] == closureAbsent:
			c.err = c.wrapError(fs.ErrNotExist)
		case len(frame) == 1:
			c.err = io.EOF
		default:
			c.err = c.wrapError(errors.New(string(frame[1:])))
		}
	}
	n := copy(b, c.rest)
	if c.rest = c.rest[n:]; n == 0 && len(b) > 0 {
		return 0, c.err
	}
	return n, nil
}

func (c *closure) Close() error {
	c.watchdog.Stop()
	c.cancel(nil)
	if c.body != nil {
		return c.body.Close()
	}
	return nil
}

func (c *closure) wrapError(err error) error {
	if c.ctx.Err() != nil {
		err = context.Cause(c.ctx)
	}
	var u *url.Error
	if errors.As(err, &u) {
		err = u.Err // the internal URL means nothing to users
	}
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the host at %s does not have %s: %w", c.address, c.path, fs.ErrNotExist)
	}
	return fmt.Errorf("copy %s from the host at %s: %w", c.path, c.address, err)
}
