package userspace

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"time"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/network/router"
)

const (
	// maxFrame is the size of QEMU's own buffer for a frame.
	maxFrame = 4096 + 65536
	// queueLength is how many packets wait for a guest, the tunnel or the router. Further ones are lost, as in a switch.
	queueLength = 1024
	// maxFlows limits the sockets that one VM makes the router open.
	maxFlows = 2048
)

// link is the connection to one interface of a guest. The protocol is that of QEMU's -netdev stream: each Ethernet
// frame follows its size, as 32 bits in big-endian order. QEMU listens, because before version 8 it can't connect again.
type link struct {
	ctx   context.Context // ends when the interface is detached
	close context.CancelFunc
	out   chan []byte
	flows limit // shared by the links of a VM
}

func newLink(ctx context.Context, flows limit) *link {
	l := &link{out: make(chan []byte, queueLength), flows: flows}
	l.ctx, l.close = context.WithCancel(ctx)
	return l
}

// send queues a frame, and keeps it. A paused guest must not block the sender.
func (l *link) send(frame []byte) {
	select {
	case l.out <- frame:
	default:
	}
}

// limit counts up to its capacity.
type limit chan struct{}

// acquire reports whether the limit is not reached, and if so counts one more.
func (l limit) acquire() bool {
	select {
	case l <- struct{}{}:
		return true
	default:
		return false
	}
}

func (l limit) release() { <-l }

// start runs flow in the background, and reports whether the limit has allowed that.
func (l limit) start(flow func()) bool {
	if !l.acquire() {
		return false
	}
	go func() {
		defer l.release()
		flow()
	}()
	return true
}

// run connects to each hypervisor that listens at path, and passes its frames to receive, which must not keep them.
func (l *link) run(dial router.Dialer, path string, receive func(*link, []byte)) {
	const (
		shortest = 10 * time.Millisecond
		longest  = 250 * time.Millisecond
	)

	wait := shortest
	for l.ctx.Err() == nil {
		if conn, err := dial(l.ctx, path); err == nil {
			l.exchange(conn, receive)
			wait = shortest
		}

		ctxtime.Sleep(l.ctx, wait)
		wait = min(wait+wait/64, longest)
	}
}

// exchange carries frames until the connection ends, or the hypervisor breaks the protocol.
func (l *link) exchange(c net.Conn, receive func(*link, []byte)) {
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { c.Close() })
	go l.writeFrames(ctx, c)

	reader := bufio.NewReaderSize(c, maxFrame)
	buffer := make([]byte, maxFrame)
	for {
		sizeField := buffer[:4]
		if _, err := io.ReadFull(reader, sizeField); err != nil {
			return
		}
		size := binary.BigEndian.Uint32(sizeField)
		if size > maxFrame {
			return
		}

		frame := buffer[:size]
		if _, err := io.ReadFull(reader, frame); err != nil {
			return
		}
		receive(l, frame)
	}
}

func (l *link) writeFrames(ctx context.Context, c net.Conn) {
	w := bufio.NewWriterSize(c, maxFrame)
	for {
		select {
		case <-ctx.Done():
			return
		case frame := <-l.out: // after an error, the reader ends the connection
			sizeField := binary.BigEndian.AppendUint32(w.AvailableBuffer(), uint32(len(frame)))
			_, _ = w.Write(sizeField)
			_, _ = w.Write(frame)
			if len(l.out) == 0 {
				_ = w.Flush()
			}
		}
	}
}
