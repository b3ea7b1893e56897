package userspace

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// A flow of datagrams ends when it has been idle. The times are those of Linux: RFC 4787, REQ-5 asks for two minutes,
// but most flows are one question and its answer.
const (
	udpExchangeTimeout = 30 * time.Second
	udpStreamTimeout   = 2 * time.Minute
)

// maxDatagram is the largest payload of UDP.
const maxDatagram = 65527

// stream is a TCP connection of the host or the stack, or a Unix connection.
type stream interface {
	net.Conn
	CloseWrite() error
}

// relay copies between two streams until both directions have ended, and closes them. The end of one direction is
// passed on. An error or the end of ctx resets both, so that no peer takes a broken stream for a complete one.
func relay(ctx context.Context, a, b net.Conn) {
	abort := func() {
		reset(a)
		reset(b)
	}
	stopWatching := context.AfterFunc(ctx, abort)
	defer stopWatching()

	pass := func(to, from net.Conn) {
		if _, err := io.Copy(to, from); err != nil {
			abort()
		} else {
			_ = to.(stream).CloseWrite() // the other direction reports a broken connection
		}
	}

	var reverse sync.WaitGroup
	reverse.Go(func() { pass(a, b) })
	pass(b, a)
	reverse.Wait()
	a.Close()
	b.Close()
}

// reset closes a connection. The peer of a TCP connection gets a reset.
func reset(c net.Conn) {
	if tcp, ok := c.(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(0) // fails only after Close
	}
	c.Close()
}

// relayDatagrams copies between two connected sockets, and closes them when ctx ends or both have been idle.
func relayDatagrams(ctx context.Context, a, b io.ReadWriteCloser) {
	end := func() {
		_ = a.Close()
		_ = b.Close()
	}
	stopWatching := context.AfterFunc(ctx, end)
	defer stopWatching()
	idle := time.AfterFunc(udpExchangeTimeout, end)
	defer idle.Stop()

	pass := func(to io.Writer, from io.Reader) {
		defer end()
		datagram := make([]byte, maxDatagram)
		timeout := udpExchangeTimeout
		for {
			n, err := from.Read(datagram)
			if err != nil { // after a refusal, the next datagram begins another flow
				return
			}

			idle.Reset(timeout)
			timeout = udpStreamTimeout // from the second datagram in one direction
			if _, err := to.Write(datagram[:n]); errors.Is(err, net.ErrClosed) {
				return
			}
		}
	}

	go pass(a, b)
	pass(b, a)
}
