package blockserver

import (
	"bufio"
	"crypto/tls"
	"errors"
	"net"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

const (
	dialTimeout = time.Second
	// A failed connection is repeated after minRetry at first, because the mirror may get its order a moment later.
	minRetry, maxRetry = 20 * time.Millisecond, 2 * time.Second
)

type copyKey struct{ node, copy uint64 }

func keyOf(id *logv1.CopyID) copyKey { return copyKey{id.GetNodeId(), id.GetCopy()} }

// peer is a session's connection to one mirror. session.mu guards its fields.
type peer struct {
	isBusy bool // a goroutine connects, serves the stream, or waits for the next attempt
	retry  time.Duration
	stream *outStream // nil unless the writer counts the mirror as connected
}

type outStream struct {
	conn   net.Conn
	queue  []replica.Message
	queued chan struct{}
}

// connectPeers starts a connection to each mirror that needs one.
func (s *session) connectPeers() {
	for _, target := range s.writer.Unconnected() {
		p := s.peers[keyOf(target.Id)]
		if p == nil {
			p = &peer{}
			s.peers[keyOf(target.Id)] = p
		}
		if p.isBusy {
			continue
		}
		p.isBusy = true
		epoch := s.writer.Epoch()
		go func() {
			began := time.Now()
			s.servePeer(p, target, epoch)
			if time.Since(began) > 2*handshakeTimeout {
				p.retry = 0
			}
			p.retry = min(max(p.retry*3/2, minRetry), maxRetry)
			time.Sleep(p.retry)
			s.with(func() {
				p.isBusy = false
				s.connectPeers()
			})
		}()
	}
}

// servePeer connects to a mirror, and passes its answers to the writer until the stream ends.
func (s *session) servePeer(p *peer, target *logv1.CopyPeer, epoch *logv1.Incarnation) {
	raw, err := net.DialTimeout("tcp", target.Address, dialTimeout)
	if err != nil {
		return
	}
	defer raw.Close()
	_ = raw.(*net.TCPConn).SetLinger(0)                   // the unsent data of a closed stream are useless
	_ = raw.SetDeadline(time.Now().Add(handshakeTimeout)) // the write fails, too
	c := tls.Client(raw, pinnedTLS(s.certificate, target.Key))
	if _, err = raw.Write(append([]byte{Marker}, target.Key...)); err != nil || writeHello(c, epoch, s.size) != nil {
		return
	}
	label, err := readWelcome(c)
	if errors.Join(err, raw.SetDeadline(time.Time{})) != nil {
		return
	}
	stream := &outStream{conn: raw, queued: make(chan struct{}, 1)}
	go s.sendLoop(stream, c)
	s.with(func() {
		p.stream = stream
		if !s.writer.Connected(target.Id, label) {
			s.HangUp(target.Id)
		}
	})
	for in := bufio.NewReader(c); err == nil; {
		var ack replica.Ack
		ack, err = readAck(in)
		s.with(func() {
			switch {
			case p.stream != stream:
				err = net.ErrClosed
			case err != nil:
				s.writer.Disconnected(target.Id)
			default:
				s.writer.Acked(target.Id, ack)
			}
		})
	}
}

func (s *session) sendLoop(stream *outStream, c *tls.Conn) {
	out := bufio.NewWriterSize(c, streamBuffer)
	for range stream.queued {
		s.mu.Lock()
		queue := stream.queue
		stream.queue = nil
		s.mu.Unlock()
		for _, m := range queue {
			_ = writeMessage(out, m) // Flush returns the error
		}
		if out.Flush() != nil {
			stream.conn.Close()
			return
		}
	}
}

func (s *session) Send(id *logv1.CopyID, m replica.Message) {
	if stream := s.peers[keyOf(id)].stream; stream != nil {
		stream.queue = append(stream.queue, m)
		signal(stream.queued)
	}
}

func (s *session) HangUp(id *logv1.CopyID) {
	p := s.peers[keyOf(id)]
	if stream := p.stream; stream != nil {
		p.stream = nil
		stream.queue = nil
		close(stream.queued)
		go stream.conn.Close() // Close waits for the calls in progress
	}
}
