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
	conn      *conn
	lastID    *atomic.Uint32
	container string
}

// Error is a failure that the agent has reported. The text has no control characters.
type Error string

func (e Error) Error() string { return string(e) }

// NewClient begins a connection, without waiting for the agent. The client closes the port.
func NewClient(port io.ReadWriteCloser) *Client {
	c := &Client{conn: newConn(), lastID: new(atomic.Uint32)}
	context.AfterFunc(c.conn.ctx, func() { _ = port.Close() }) // interrupts blocked reads and writes
	go func() { c.conn.fail(c.readFrames(port)) }()
	return c
}

// readFrames performs the handshake, starts the writer, and delivers frames until the first error.
func (c *Client) readFrames(port io.ReadWriter) error {
	nonce := rand.Text()[:nonceSize]
	if _, err := io.WriteString(port, hello+nonce); err != nil {
		return err
	}
	in := bufio.NewReader(port)
	if err := skipToNonce(in, nonce); err != nil {
		return err
	}

	go c.conn.writeFrames(escaper{port})
	for {
		f, err := readFrame(in, maxPayload)
		if err != nil {
			return err
		}

		switch f.kind {
		case kindOpen, kindClose, kindControl: // only a host may send these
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
func (c *Client) openStream(ctx context.Context, req request) (*stream, error) {
	req.Container = c.container
	payload := encodeJSON(req)
	if len(payload) > maxRequest {
		return nil, fmt.Errorf("the request has %d bytes, and the limit is %d", len(payload), maxRequest)
	}

	st, err := c.conn.addStream(c.lastID.Add(1))
	if err != nil {
		return nil, err
	}
	stopWatching := context.AfterFunc(ctx, func() { st.cancel(ctx.Err()) })

	if err := c.conn.sendFrame(st.ctx, frame{stream: st.id, kind: kindOpen, payload: payload}); err != nil {
		stopWatching()
		c.conn.removeStream(st.id)
		return nil, err
	}

	// The agent now has the stream, so it must also get the stream's end.
	context.AfterFunc(st.ctx, func() {
		stopWatching()
		_ = c.conn.sendFrame(c.conn.ctx, frame{stream: st.id, kind: kindClose}) // fails only if the connection has ended
		c.conn.removeStream(st.id)
	})
	return st, nil
}

// Output receives the output of a program. A field may be nil if little or nothing is expected.
type Output struct {
	Started        func() error // called before any output
	Stdout, Stderr io.Writer
}

// maxIgnoredFrames limits the frames of a stream that have no receiver, so that a guest can't keep its host busy.
const maxIgnoredFrames = 1000

// awaitResult receives all frames of a stream, and closes it.
func awaitResult(st *stream, out Output) (result, error) {
	defer st.cancel(nil)

	ignored := 0
	for ignored < maxIgnoredFrames {
		f, err := st.receive()
		if err != nil {
			return result{}, err
		}

		var outputErr error
		switch {
		case f.kind == kindResult:
			return decodeResult(f.payload)
		case f.kind == kindStarted && out.Started != nil:
			outputErr = out.Started()
			out.Started = nil // a guest may send the frame again
		case f.kind == kindData && out.Stdout != nil:
			_, outputErr = out.Stdout.Write(f.payload)
		case f.kind == kindStderr && out.Stderr != nil:
			_, outputErr = out.Stderr.Write(f.payload)
		default:
			ignored++
		}
		if outputErr != nil {
			return result{}, outputErr
		}
	}
	return result{}, errors.New("the agent sends data that was not requested")
}

func decodeResult(payload []byte) (result, error) {
	var res result
	if err := json.Unmarshal(payload, &res); err != nil {
		return result{}, errors.New("the agent has sent an invalid result")
	}
	if res.Error != "" {
		return result{}, Error(Printable(res.Error))
	}

	res.Exit.Message = Printable(res.Exit.Message)
	for i, omission := range res.LeftOut {
		res.LeftOut[i] = Printable(omission)
	}
	return res, nil
}

// Printable returns the first 1,000 characters of a guest's text, with spaces for control characters.
func Printable(text string) string {
	beginning := fmt.Sprintf("%.1000s", text)
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, beginning)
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

// CopyFrom writes files of the guest to w, as a tar archive. leftOut is the list of an archive.Omissions.
func (c *Client) CopyFrom(ctx context.Context, from Copy, w io.Writer) (leftOut []string, _ error) {
	res, err := c.call(ctx, request{Op: opPack, Copy: from}, Output{Stdout: w})
	return res.LeftOut, err
}

// CopyTo unpacks a tar archive in the guest, and returns after its last read of r. leftOut is as in CopyFrom.
func (c *Client) CopyTo(ctx context.Context, to Copy, r io.Reader) (leftOut []string, _ error) {
	res, err := c.upload(ctx, request{Op: opUnpack, Copy: to}, r)
	return res.LeftOut, err
}

// upload sends a request, and content as its data.
func (c *Client) upload(ctx context.Context, req request, content io.Reader) (result, error) {
	st, err := c.openStream(ctx, req)
	if err != nil {
		return result{}, err
	}

	// The agent may report a failure before it has read everything. The stream then ends, and so does the sending.
	var res result
	done := make(chan struct{})
	go func() {
		defer close(done)
		res, err = awaitResult(st, Output{})
	}()

	if err := sendAll(st, content); err != nil {
		st.cancel(err) // awaitResult returns this error, unless it already has the agent's result
	}
	<-done
	return res, err
}

// sendAll sends content as the data of a stream, followed by kindEOF.
func sendAll(st *stream, content io.Reader) error {
	buffer := make([]byte, maxPayload)
	if _, err := io.CopyBuffer(streamWriter{stream: st, kind: kindData}, content, buffer); err != nil {
		return err
	}
	return st.send(kindEOF, nil)
}

// ExecSession is a connection to a program in a guest. The caller must call Wait, or end the context.
type ExecSession struct{ stream *stream }

// Exec starts a program. The program and its process group are killed when ctx ends.
func (c *Client) Exec(ctx context.Context, command Command) (ExecSession, error) {
	op := opExec
	if command.OneOff {
		op = opOneOff
	}
	s, err := c.openStream(ctx, request{Op: op, Command: command})
	return ExecSession{s}, err
}

// Attach connects to the guest's main program, which continues when ctx ends. If size is not nil,
// the program's terminal gets it.
func (c *Client) Attach(ctx context.Context, size *Size) (ExecSession, error) {
	s, err := c.openStream(ctx, request{Op: opAttach, Command: Command{Terminal: size}})
	return ExecSession{s}, err
}

// Write sends input, and blocks while the program does not read.
func (s ExecSession) Write(p []byte) (int, error) { return streamWriter{s.stream, kindData}.Write(p) }

// CloseInput ends the input.
func (s ExecSession) CloseInput() error { return s.stream.send(kindEOF, nil) }

// Signal sends a signal such as SIGINT to the program, and not to its children. The agent ignores unknown names.
func (s ExecSession) Signal(name string) error {
	return s.sendControl(control{Signal: fmt.Sprintf("%.20s", name)})
}

// Resize changes the size of the program's terminal.
func (s ExecSession) Resize(size Size) error { return s.sendControl(control{Size: &size}) }

func (s ExecSession) sendControl(c control) error {
	st := s.stream
	f := frame{stream: st.id, kind: kindControl, payload: encodeJSON(c)}
	return st.conn.sendFrame(st.ctx, f) // bypasses the window, which unread input may have filled
}

// Wait passes on the program's output until its end.
func (s ExecSession) Wait(out Output) (Exit, error) {
	r, err := awaitResult(s.stream, out)
	return r.Exit, err
}
