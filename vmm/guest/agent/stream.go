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
	// The header of a frame: see the package's doc.
	kindOffset   = 4
	lengthOffset = 5
	headerSize   = 9

	maxPayload = 32<<10 - headerSize // a frame fits into one write to a virtio-serial port
	maxRequest = 1 << 20             // bytes
	maxStreams = 256

	window             = 16 // frames
	framesPerAck       = window / 2
	maxPendingControls = 64
	// lateFramesPerStream is how many frames may still be on their way when a stream is closed.
	lateFramesPerStream = 2 * window
)

// ErrClosed means that the connection has ended. A request may have been carried out.
var ErrClosed = errors.New("the connection to the agent has ended")

type frame struct {
	stream  uint32
	kind    kind
	payload []byte
}

func (f frame) encode() []byte {
	encoded := make([]byte, headerSize, headerSize+len(f.payload))
	binary.BigEndian.PutUint32(encoded, f.stream)
	encoded[kindOffset] = byte(f.kind)
	binary.BigEndian.PutUint32(encoded[lengthOffset:], uint32(len(f.payload)))
	return append(encoded, f.payload...)
}

// readFrame reads a frame whose payload has at most limit bytes.
func readFrame(r io.Reader, limit uint32) (frame, error) {
	header := make([]byte, headerSize)
	if _, err := io.ReadFull(r, header); err != nil {
		return frame{}, err
	}
	length := binary.BigEndian.Uint32(header[lengthOffset:])
	if length > limit {
		return frame{}, fmt.Errorf("a frame has %d bytes, and the limit is %d", length, limit)
	}

	f := frame{
		stream:  binary.BigEndian.Uint32(header),
		kind:    kind(header[kindOffset]),
		payload: make([]byte, length),
	}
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

	s := &stream{
		conn:     c,
		id:       id,
		in:       make(chan frame, window),
		unacked:  make(chan struct{}, window),
		controls: make(chan []byte, maxPendingControls),
	}
	s.ctx, s.cancel = context.WithCancelCause(c.ctx)
	c.streams[id] = s
	return s, nil
}

func (c *conn) removeStream(id uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.streams[id]
	if s == nil {
		return
	}

	s.cancel(nil)
	delete(c.streams, id)

	// The credit has a limit, so that many closed streams don't permit a flood of frames.
	const maxLateFrames = maxStreams * lateFramesPerStream
	c.late = min(c.late+lateFramesPerStream, maxLateFrames)
}

// deliverFrame passes a frame to its stream without blocking. An error means that the other side has broken the
// protocol.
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
	return s.deliver(f)
}

// deliver handles a frame of this stream without blocking. The caller holds the lock of the connection.
func (s *stream) deliver(f frame) error {
	switch f.kind {
	case kindAck:
		if len(s.unacked) < framesPerAck {
			return errors.New("frames were acknowledged before they were sent")
		}
		for range framesPerAck {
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
		return s.conn.sendFrame(s.ctx, frame{stream: s.id, kind: k, payload: payload})
	case <-s.ctx.Done():
		return context.Cause(s.ctx)
	}
}

// receive returns the next frame, also one that arrived just before the end of the connection.
func (s *stream) receive() (frame, error) {
	var f frame
	select {
	case f = <-s.in:
	case <-s.ctx.Done():
		if len(s.in) == 0 {
			return frame{}, context.Cause(s.ctx)
		}
		return <-s.in, nil
	}

	s.received++
	if s.received%framesPerAck == 0 {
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
	// Frames of other kinds are skipped. After an error, f is empty.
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
