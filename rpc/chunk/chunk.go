// Package chunk carries bytes in the messages of a stream.
//
// A receiver must distinguish an idle sender from a stopped or unreachable one. So a sender without
// data repeats an empty message as a heartbeat: see Pump and Await. During an upload, the sign of
// life is that the server keeps reading.
package chunk

import (
	"context"
	"io"
	"time"

	"google.golang.org/protobuf/proto"
)

const (
	// Size is the usual number of bytes in one message.
	Size = 256 << 10
	// Heartbeat is the interval at which an idle stream sends an empty message.
	Heartbeat = 3 * time.Second
	// MaxDrain is how many bytes of a rejected upload are read.
	MaxDrain = 256 << 20
)

// Writer sends each write as one message.
type Writer func([]byte) error

func (send Writer) Write(b []byte) (int, error) {
	if err := send(b); err != nil {
		return 0, err
	}
	return len(b), nil
}

// Reader reads the data of a sequence of messages.
type Reader struct {
	next func() ([]byte, error)
	rest []byte
	err  error
}

// NewReader returns a reader of the chunks that next returns. After the last one, next returns io.EOF.
func NewReader(next func() ([]byte, error)) *Reader { return &Reader{next: next} }

func (r *Reader) Read(b []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.err != nil {
			return 0, r.err
		}
		r.rest, r.err = r.next()
	}

	n := copy(b, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// Buffered returns the number of unread bytes in the current chunk.
func (r *Reader) Buffered() int { return len(r.rest) }

// Err returns the error of next, except io.EOF. The result is often more specific than that of the reader's consumer.
func (r *Reader) Err() error {
	if r.err == io.EOF {
		return nil
	}
	return r.err
}

// Stream is the receiving side of a Connect stream.
type Stream[M any] interface {
	Receive() bool
	Msg() *M
	Err() error
}

// Receive returns the next message of a stream, or io.EOF after the last one.
func Receive[M any](stream Stream[M]) (*M, error) {
	if stream.Receive() {
		return stream.Msg(), nil
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	return nil, io.EOF
}

// Drain discards up to MaxDrain bytes of what a client still sends. An HTTP/1.1 client may lose a
// response that arrives before it has sent its whole request.
func Drain[M any](ctx context.Context, stream Stream[M]) {
	drained := 0
	for drained < MaxDrain && ctx.Err() == nil {
		if !stream.Receive() {
			return
		}
		// An empty message counts too, or a client could send such messages forever.
		message := any(stream.Msg()).(proto.Message)
		drained += 1 + proto.Size(message)
	}
}
