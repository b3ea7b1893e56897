package migrate

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"
)

// Stream is a migration connection between two hosts. Each direction can be closed separately.
type Stream interface {
	io.ReadWriteCloser
	CloseWrite() error
	SetWriteDeadline(time.Time) error
}

var _ Stream = (*net.UnixConn)(nil)

// relayWriteTimeout is how long one write of a relay may block.
var relayWriteTimeout = 15 * time.Second

const relayBufferSize = 256 << 10

// Relay copies between two streams in both directions, and then closes both. Copying stops
// when both directions end, one fails, or ctx ends. Each direction has one buffer, so a slow
// receiver slows the sender.
func Relay(ctx context.Context, a, b Stream) error {
	// The first call of end decides the result. It also interrupts a direction that still copies.
	var once sync.Once
	var result error
	end := func(err error) {
		once.Do(func() {
			result = err
			// Either the relay has failed, or copyStream has ended both directions with CloseWrite.
			_ = a.Close()
			_ = b.Close()
		})
	}
	stop := context.AfterFunc(ctx, func() { end(context.Cause(ctx)) })
	defer stop()

	copyOrEnd := func(to, from Stream) {
		if err := copyStream(to, from); err != nil {
			end(err)
		}
	}
	var directions sync.WaitGroup
	directions.Go(func() { copyOrEnd(a, b) })
	directions.Go(func() { copyOrEnd(b, a) })
	directions.Wait()

	end(nil)
	return result
}

// copyStream copies one direction, and forwards EOF.
func copyStream(to, from Stream) error {
	buf := make([]byte, relayBufferSize)
	for {
		n, err := from.Read(buf)
		if n > 0 {
			_ = to.SetWriteDeadline(time.Now().Add(relayWriteTimeout)) // fails on a closed stream, which Write reports
			if _, err := to.Write(buf[:n]); err != nil {
				return fmt.Errorf("write the data of a guest: %w", err)
			}
		}

		if errors.Is(err, io.EOF) {
			return forwardEOF(to)
		}
		if err != nil {
			return fmt.Errorf("read the data of a guest: %w", err)
		}
	}
}

// forwardEOF closes the direction towards a peer. A peer that has already closed needs no EOF.
func forwardEOF(to Stream) error {
	err := to.CloseWrite()
	isClosed := errors.Is(err, net.ErrClosed) || errors.Is(err, syscall.ENOTCONN) || errors.Is(err, syscall.EPIPE)
	if err == nil || isClosed {
		return nil
	}
	return fmt.Errorf("close the data stream of a guest: %w", err)
}
