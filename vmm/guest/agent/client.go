package agent

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"
	"unicode"
)

// Client is a host's connection to an agent. The methods may be called concurrently. They wait for
// the agent until their context ends.
type Client struct {
	conn   *conn
	lastID atomic.Uint32
}

// Error is a failure that the agent has reported. The text has no control characters.
type Error string

func (e Error) Error() string { return string(e) }

// NewClient begins a connection, without waiting for the agent. The client closes the port.
func NewClient(port io.ReadWriteCloser) *Client {
	c := &Client{conn: newConn()}
	context.AfterFunc(c.conn.ctx, func() { port.Close() })
	go func() { c.conn.fail(c.readFrames(port)) }()
	return c
}

func (c *Client) readFrames(port io.ReadWriter) error {
	nonce := rand.Text()[:nonceSize]
	if _, err := io.WriteString(port, hello+nonce); err != nil {
		return err
	}
	r := bufio.NewReader(port)
	if err := skipToNonce(r, nonce); err != nil {
		return err
	}
	go c.conn.writeFrames(escaper{port})
	for {
		f, err := readFrame(r, maxPayload)
		if err != nil {
			return err
		}
		if f.kind == kindOpen || f.kind == kindClose || f.kind == kindControl {
			return fmt.Errorf("unexpected frame of kind %d for stream %d", f.kind, f.stream)
		}
		if err := c.conn.deliverFrame(f); err != nil {
			return err
		}
	}
}

// Close ends the connection and all requests.
func (c *Client) Close() { c.conn.cancel(ErrClosed) }

// Closed reports whether the connection has ended.
func (c *Client) Closed() bool { return c.conn.ctx.Err() != nil }

// openStream sends a request. The stream is closed when ctx ends, or when it is canceled.
func (c *Client) openStream(ctx context.Context, r request) (*stream, error) {
	payload := encodeJSON(r)
	if len(payload) > maxRequest {
		return nil, fmt.Errorf("the request has %d bytes, and the limit is %d", len(payload), maxRequest)
	}
	s, err := c.conn.addStream(c.lastID.Add(1))
	if err != nil {
		return nil, err
	}
	release := context.AfterFunc(ctx, func() { s.cancel(ctx.Err()) })
	if err := c.conn.sendFrame(s.ctx, frame{s.id, kindOpen, payload}); err != nil {
		release()
		c.conn.removeStream(s.id)
		return nil, err
	}
	context.AfterFunc(s.ctx, func() {
		release()
		_ = c.conn.sendFrame(c.conn.ctx, frame{stream: s.id, kind: kindClose}) // or the connection has ended
		c.conn.removeStream(s.id)
	})
	return s, nil
}

// Output receives the output of a program. A field may be nil if little or nothing is expected.
type Output struct {
	Started        func() error // called before any output
	Stdout, Stderr io.Writer
}

// awaitResult receives all frames of a stream, and closes it.
func awaitResult(s *stream, out Output) (result, error) {
	defer s.cancel(nil)
	for ignored := 0; ignored < 1000; {
		f, err := s.receive()
		switch {
		case f.kind == kindStarted && out.Started != nil:
			err = out.Started()
			out.Started = nil
		case f.kind == kindData && out.Stdout != nil:
			_, err = out.Stdout.Write(f.payload)
		case f.kind == kindStderr && out.Stderr != nil:
			_, err = out.Stderr.Write(f.payload)
		case f.kind == kindResult:
			return decodeResult(f.payload)
		default:
			ignored++
		}
		if err != nil {
			return result{}, err
		}
	}
	return result{}, errors.New("the agent sends data that was not requested")
}

func decodeResult(payload []byte) (r result, err error) {
	if json.Unmarshal(payload, &r) != nil {
		return result{}, errors.New("the agent has sent an invalid result")
	}
	if r.Error != "" {
		return result{}, Error(Printable(r.Error))
	}
	r.Exit.Message = Printable(r.Exit.Message)
	return r, nil
}

// Printable returns the first 1,000 characters of a guest's text, with spaces for control characters.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, fmt.Sprintf("%.1000s", text))
}

func (c *Client) call(ctx context.Context, r request, out Output) (result, error) {
	s, err := c.openStream(ctx, r)
	if err != nil {
		return result{}, err
	}
	return awaitResult(s, out)
}

// Ping returns nil when the agent responds.
func (c *Client) Ping(ctx context.Context) error {
	_, err := c.call(ctx, request{Op: opPing}, Output{})
	return err
}

// SetRestored updates a guest, and returns by how much its clock was moved.
func (c *Client) SetRestored(ctx context.Context, r Restored) (time.Duration, error) {
	res, err := c.call(ctx, request{Op: opRestored, Restored: r}, Output{})
	return time.Duration(res.StepMS) * time.Millisecond, err
}

// SetIdentity gives a guest from a template its identity in JSON, with the time and the seed of r. A guest that has an
// identity keeps it. Without an identity, the call only waits for the agent.
func (c *Client) SetIdentity(ctx context.Context, identity []byte, r Restored) error {
	_, err := c.call(ctx, request{Op: opIdentity, Identity: identity, Restored: r}, Output{})
	return err
}

// CopyFrom writes files of the guest to w, as a tar archive.
func (c *Client) CopyFrom(ctx context.Context, from Copy, w io.Writer) error {
	_, err := c.call(ctx, request{Op: opPack, Copy: from}, Output{Stdout: w})
	return err
}

// CopyTo unpacks a tar archive in the guest, and returns after its last read of r.
func (c *Client) CopyTo(ctx context.Context, to Copy, r io.Reader) error {
	return c.upload(ctx, request{Op: opUnpack, Copy: to}, r)
}

// upload sends a request, and the content of r as its data.
func (c *Client) upload(ctx context.Context, req request, r io.Reader) error {
	s, err := c.openStream(ctx, req)
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() {
		_, err := awaitResult(s, Output{})
		done <- err
	}()
	if _, err = io.CopyBuffer(streamWriter{s, kindData}, r, make([]byte, maxPayload)); err == nil {
		err = s.send(kindEOF, nil)
	}
	if err != nil {
		s.cancel(err)
	}
	return <-done
}

// Session is a connection to a program in a guest. The caller must call Wait, or end the context.
type Session struct{ stream *stream }

// Exec starts a program. The program and its process group are killed when ctx ends.
func (c *Client) Exec(ctx context.Context, command Command) (Session, error) {
	s, err := c.openStream(ctx, request{Op: opExec, Command: command})
	return Session{s}, err
}

// Attach connects to the guest's main program, which continues when ctx ends. If size is not nil,
// the program's terminal gets it.
func (c *Client) Attach(ctx context.Context, size *Size) (Session, error) {
	s, err := c.openStream(ctx, request{Op: opAttach, Command: Command{Terminal: size}})
	return Session{s}, err
}

// Write sends input, and blocks while the program does not read.
func (s Session) Write(p []byte) (int, error) { return streamWriter{s.stream, kindData}.Write(p) }

// CloseInput ends the input.
func (s Session) CloseInput() error { return s.stream.send(kindEOF, nil) }

// Signal sends a signal such as SIGINT to the program, and not to its children. The agent ignores unknown names.
func (s Session) Signal(name string) error {
	return s.sendControl(control{Signal: fmt.Sprintf("%.20s", name)})
}

// Resize changes the size of the program's terminal.
func (s Session) Resize(size Size) error { return s.sendControl(control{Size: &size}) }

func (s Session) sendControl(c control) error {
	return s.stream.conn.sendFrame(s.stream.ctx, frame{s.stream.id, kindControl, encodeJSON(c)})
}

// Wait passes on the program's output until its end.
func (s Session) Wait(out Output) (Exit, error) {
	r, err := awaitResult(s.stream, out)
	return r.Exit, err
}
