package agent

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
)

type kind byte

// Kinds of frames. The numbers are part of the protocol.
const (
	kindOpen    kind = 1 // from the host: a request
	kindClose   kind = 2 // from the host
	kindAck     kind = 3 // half a window was read
	kindControl kind = 4 // from the host: a control
	// These kinds count against the window.
	kindData    kind = 5
	kindStderr  kind = 6 // from the guest
	kindEOF     kind = 7 // from the host: no more data
	kindStarted kind = 8 // from the guest: the program runs, or the file systems are frozen
	kindResult  kind = 9 // from the guest: a result
)

const (
	headerSize = 9
	maxPayload = 32<<10 - headerSize // a frame fits into one write to a virtio-serial port
	maxRequest = 1 << 20
	window     = 16 // frames
	maxStreams = 256
)

// ErrClosed means that the connection has ended. A request may have been carried out.
var ErrClosed = errors.New("the connection to the agent has ended")

type frame struct {
	stream  uint32
	kind    kind
	payload []byte
}

func (f frame) encode() []byte {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, headerSize+len(f.payload)), f.stream)
	b = binary.BigEndian.AppendUint32(append(b, byte(f.kind)), uint32(len(f.payload)))
	return append(b, f.payload...)
}

func readFrame(r io.Reader, limit uint32) (frame, error) {
	var h [headerSize]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return frame{}, err
	}
	n := binary.BigEndian.Uint32(h[5:])
	if n > limit {
		return frame{}, fmt.Errorf("a frame has %d bytes, and the limit is %d", n, limit)
	}
	f := frame{stream: binary.BigEndian.Uint32(h[:]), kind: kind(h[4]), payload: make([]byte, n)}
	_, err := io.ReadFull(r, f.payload)
	return f, err
}

func encodeJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err) // all messages consist of strings and integers
	}
	return b
}

// conn is one end of a connection.
type conn struct {
	ctx    context.Context // ends with the connection
	cancel context.CancelCauseFunc
	out    chan []byte

	mu      sync.Mutex
	streams map[uint32]*stream
	// late is how many more frames may arrive for closed streams.
	late int
}

func newConn() *conn {
	c := &conn{out: make(chan []byte), streams: map[uint32]*stream{}}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

func (c *conn) fail(err error) { c.cancel(fmt.Errorf("%w: %v", ErrClosed, err)) }

// writeFrames writes until the connection ends. Only this goroutine waits for the other side to
// read, so all senders can be canceled.
func (c *conn) writeFrames(w io.Writer) {
	for c.ctx.Err() == nil {
		select {
		case b := <-c.out:
			if _, err := w.Write(b); err != nil {
				c.fail(err)
			}
		case <-c.ctx.Done():
		}
	}
}

func (c *conn) sendFrame(ctx context.Context, f frame) error {
	select {
	case c.out <- f.encode():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (c *conn) addStream(id uint32) (*stream, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.streams) >= maxStreams || c.streams[id] != nil {
		return nil, fmt.Errorf("the agent is busy with %d requests", len(c.streams))
	}
	s := &stream{conn: c, id: id, in: make(chan frame, window), unacked: make(chan struct{}, window), controls: make(chan []byte, 64)}
	s.ctx, s.cancel = context.WithCancelCause(c.ctx)
	c.streams[id] = s
	return s, nil
}

func (c *conn) removeStream(id uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[id]; s != nil {
		s.cancel(nil)
		delete(c.streams, id)
		c.late = min(c.late+2*window, maxStreams*2*window)
	}
}

// deliverFrame passes a frame to its stream without blocking.
func (c *conn) deliverFrame(f frame) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.streams[f.stream]
	if s == nil {
		c.late--
		if c.late < 0 {
			return errors.New("too many frames for closed streams")
		}
		return nil
	}
	switch f.kind {
	case kindAck:
		if len(s.unacked) < window/2 {
			return errors.New("frames were acknowledged before they were sent")
		}
		for range window / 2 {
			<-s.unacked
		}
	case kindControl:
		select {
		case s.controls <- f.payload:
		default: // as with pending signals, a flood is not queued
		}
	default:
		select {
		case s.in <- f:
		default:
			return errors.New("a stream has exceeded its window")
		}
	}
	return nil
}

// stream is one request. Many goroutines may send, and one may receive.
type stream struct {
	conn     *conn
	id       uint32
	ctx      context.Context // ends with the stream
	cancel   context.CancelCauseFunc
	in       chan frame
	controls chan []byte
	unacked  chan struct{} // an element for each frame in the window
	received int
}

// send waits for space in the window, and sends a frame.
func (s *stream) send(k kind, payload []byte) error {
	select {
	case s.unacked <- struct{}{}:
		return s.conn.sendFrame(s.ctx, frame{s.id, k, payload})
	case <-s.ctx.Done():
		return context.Cause(s.ctx)
	}
}

// receive returns the next frame, also one that arrived just before the end of the connection.
func (s *stream) receive() (f frame, err error) {
	select {
	case f = <-s.in:
	case <-s.ctx.Done():
		if len(s.in) == 0 {
			return f, context.Cause(s.ctx)
		}
		return <-s.in, nil
	}
	s.received++
	if s.received%(window/2) == 0 {
		_ = s.conn.sendFrame(s.ctx, frame{stream: s.id, kind: kindAck}) // the next call reports the end
	}
	return f, nil
}

// streamWriter sends bytes as frames of one kind.
type streamWriter struct {
	stream *stream
	kind   kind
}

func (w streamWriter) Write(p []byte) (n int, err error) {
	for piece := range slices.Chunk(p, maxPayload) {
		if err := w.stream.send(w.kind, piece); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}

// streamReader reads the data that the host sends.
type streamReader struct {
	stream *stream
	rest   []byte
	err    error
}

func (r *streamReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 && r.err == nil {
		var f frame
		f, r.err = r.stream.receive()
		switch f.kind {
		case kindData:
			r.rest = f.payload
		case kindEOF:
			r.err = io.EOF
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, r.err
}
