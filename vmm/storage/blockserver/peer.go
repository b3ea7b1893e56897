package blockserver

import (
	"bufio"
	"crypto/tls"
	"net"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/segment"
	"github.com/blixard/blixard/vmm/storage/replica"
)

const (
	dialTimeout = time.Second
	// A failed connection is repeated after minRetry at first, because the mirror may get its desired state a moment later.
	minRetry = 20 * time.Millisecond
	maxRetry = 2 * time.Second
)

type copyKey struct{ node, copyID uint64 }

func keyOf(ref *logv1.CopyRef) copyKey { return copyKey{ref.GetNodeId(), ref.GetCopyId()} }

// peer is a session's connection to one mirror. session.mu guards isBusy and stream.
type peer struct {
	isBusy bool          // a goroutine connects, serves the stream, or waits for the next attempt
	retry  time.Duration // the last pause of that goroutine
	stream *outStream    // nil unless the writer counts the mirror as connected
}

// outStream has the messages that wait for a mirror. session.mu guards the queue.
type outStream struct {
	conn   net.Conn
	queue  []replica.Message
	queued chan struct{} // signals new messages; closed by HangUp
}

// connectPeers starts a connection to each mirror that needs one.
func (s *replicationSession) connectPeers() {
	for _, target := range s.writer.Unconnected() {
		key := keyOf(target.Ref)
		if s.peers[key] == nil {
			s.peers[key] = &peer{}
		}

		mirror := s.peers[key]
		if !mirror.isBusy {
			mirror.isBusy = true
			go s.runPeer(mirror, target, s.writer.Epoch())
		}
	}
}

// runPeer serves one connection to a mirror, and allows the next one after a pause.
func (s *replicationSession) runPeer(mirror *peer, target *logv1.CopyPeer, epoch *logv1.Incarnation) {
	began := time.Now()
	s.servePeer(mirror, target, epoch)

	// The pause grows by half with each failed attempt. A connection that has lasted this long was no failed attempt.
	if time.Since(began) > 2*handshakeTimeout {
		mirror.retry = 0
	}
	longer := max(mirror.retry*3/2, minRetry)
	mirror.retry = min(longer, maxRetry)
	time.Sleep(mirror.retry)

	s.with(func() {
		mirror.isBusy = false
		s.connectPeers()
	})
}

// servePeer connects to a mirror, and passes its answers to the writer until the stream ends.
func (s *replicationSession) servePeer(mirror *peer, target *logv1.CopyPeer, epoch *logv1.Incarnation) {
	dialer := net.Dialer{Timeout: dialTimeout, Control: segment.Limit}
	raw, err := dialer.Dial("tcp", target.Address)
	if err != nil {
		return
	}
	defer raw.Close()
	_ = raw.(*net.TCPConn).SetLinger(0) // the unsent data of a closed stream are useless

	conn, label, err := s.greet(raw, target.Key, epoch)
	if err != nil {
		return
	}

	stream := &outStream{conn: raw, queued: make(chan struct{}, 1)}
	go s.sendLoop(stream, conn)
	s.with(func() {
		mirror.stream = stream
		if !s.writer.Connected(target.Ref, label) {
			s.HangUp(target.Ref)
		}
	})

	s.receiveLoop(mirror, target.Ref, stream, conn)
}

// greet performs the handshake with the mirror that has a key, and returns the mirror's label.
func (s *replicationSession) greet(raw net.Conn, key []byte, epoch *logv1.Incarnation) (*tls.Conn, *logv1.CopyLabel, error) {
	_ = raw.SetDeadline(time.Now().Add(handshakeTimeout)) // the write fails, too

	preamble := append([]byte{Marker}, key...)
	if _, err := raw.Write(preamble); err != nil {
		return nil, nil, err
	}

	conn := tls.Client(raw, pinnedTLS(s.certificate, key))
	if err := writeHello(conn, epoch, s.size); err != nil {
		return nil, nil, err
	}
	label, err := readWelcome(conn)
	if err != nil {
		return nil, nil, err
	}

	return conn, label, raw.SetDeadline(time.Time{})
}

// receiveLoop passes the answers of a mirror to the writer, until the stream fails or the writer hangs up.
func (s *replicationSession) receiveLoop(mirror *peer, ref *logv1.CopyRef, stream *outStream, conn *tls.Conn) {
	in := bufio.NewReader(conn)
	for {
		ack, err := readAck(in)

		var hasHungUp bool
		s.with(func() {
			hasHungUp = mirror.stream != stream
			switch {
			case hasHungUp: // the writer expects nothing more from this stream
			case err != nil:
				s.writer.Disconnected(ref)
			default:
				s.writer.Acked(ref, ack)
			}
		})
		if hasHungUp || err != nil {
			return
		}
	}
}

// sendLoop writes the queued messages without the lock, so that a slow mirror does not block the session.
func (s *replicationSession) sendLoop(stream *outStream, conn *tls.Conn) {
	out := bufio.NewWriterSize(conn, streamBuffer)
	for range stream.queued {
		s.mu.Lock()
		queue := stream.queue
		stream.queue = nil
		s.mu.Unlock()

		for _, message := range queue {
			_ = writeMessage(out, message) // Flush returns the error
		}
		if err := out.Flush(); err != nil {
			stream.conn.Close() // so that receiveLoop reports the end
			return
		}
	}
}

// Send queues a message for a mirror, if that is connected.
func (s *replicationSession) Send(ref *logv1.CopyRef, m replica.Message) {
	if stream := s.peers[keyOf(ref)].stream; stream != nil {
		stream.queue = append(stream.queue, m)
		signal(stream.queued)
	}
}

// HangUp ends the stream to a mirror, and drops its queue.
func (s *replicationSession) HangUp(ref *logv1.CopyRef) {
	mirror := s.peers[keyOf(ref)]
	stream := mirror.stream
	if stream == nil {
		return
	}

	mirror.stream = nil
	stream.queue = nil
	close(stream.queued)
	go stream.conn.Close() // Close waits for the calls in progress
}
