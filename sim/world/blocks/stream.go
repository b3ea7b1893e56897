package blocks

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// stream is one connection from a session to a mirror.
type stream struct {
	session *ReplicationSession
	peer    *logv1.CopyPeer
	epoch   *logv1.Incarnation
	target  *Copy

	receiver *replica.Receiver
	accepted *replica.Stream  // nil before the handshake
	label    *logv1.CopyLabel // the answer to the handshake
	messages []replica.Message
	acks     []replica.Ack

	connected          bool  // the writer has the answer to the handshake
	broken             bool  // the mirror processes nothing more
	sending, answering bool  // a delivery is scheduled
	deadline           int64 // of the handshake, or of the bytes that remain after a hang-up
}

const (
	handshakeTimeout = int64(3 * time.Second)
	lingerTime       = int64(30 * time.Second)
	retransmitTime   = int64(400 * time.Millisecond)
)

// isOpen reports whether the writer still has the connection.
func (s *stream) isOpen() bool { return s.session.streamTo(s.peer.Ref) == s }

func (s *stream) delay() int64 {
	host := s.session.copy.Host
	late, _ := host.Draw("BlocksLate", 10*time.Millisecond, 8*time.Second)
	delay := int64(late) + chance.Uniform(host.Random(), 100*time.Microsecond, 20*time.Millisecond)

	delay += host.DrawLinkDelay()
	if s.target != nil {
		delay += s.target.Host.DrawLinkDelay()
	}
	return delay
}

// diskTime returns how long the mirror's disk still works on the last message.
func (s *stream) diskTime() int64 {
	if s.target == nil {
		return 0
	}
	return max(s.target.busyUntil-s.session.copy.Host.BootTime(), 0)
}

func (s *stream) scheduleSend(after int64) {
	if !s.sending {
		s.sending = true
		s.session.copy.Host.RunLater(after, s.deliverMessages)
	}
}

func (s *stream) scheduleAnswer(after int64) {
	if !s.answering {
		s.answering = true
		s.session.copy.Host.RunLater(after, s.deliverAcks)
	}
}

// deliverMessages passes the handshake, or some of the waiting messages, to the mirror.
func (s *stream) deliverMessages() {
	host := s.session.copy.Host
	mirror := s.target
	s.sending = false
	hasExpired := !s.isOpen() && host.BootTime() > s.deadline
	switch {
	case s.broken || hasExpired:
		return
	case mirror != nil && !host.Reaches(mirror.Host):
		s.scheduleSend(retransmitTime)
		return
	case mirror != nil && host.BootTime() < mirror.busyUntil:
		s.scheduleSend(mirror.busyUntil - host.BootTime())
		return
	}

	_, breaks := host.Draw("BlocksBreak", 0, 0)
	switch {
	case breaks || mirror == nil:
		s.broken = true
	case s.accepted == nil:
		s.broken = !mirror.accept(s)
	default:
		s.deliverBurst()
	}

	// The writer learns of a break in the same way as of an answer.
	s.scheduleAnswer(s.diskTime() + s.delay())
}

// deliverBurst passes up to four messages to the mirror, or one if its disk is slow, and schedules the rest.
func (s *stream) deliverBurst() {
	host := s.session.copy.Host
	mirror := s.target
	burst := 1 + host.Random().IntN(4)
	for range burst {
		if len(s.messages) == 0 || s.broken {
			break
		}

		hasReceiverEnded := mirror.receiver != s.receiver
		s.broken = hasReceiverEnded || !s.handle(s.messages[0])
		s.messages = s.messages[1:]
		if mirror.Delay > 0 {
			mirror.busyUntil = host.BootTime() + int64(mirror.Delay)
			break
		}
	}

	if len(s.messages) > 0 {
		s.scheduleSend(s.delay())
	}
}

// handle passes one message to the mirror, and reports whether the stream continues.
func (s *stream) handle(m replica.Message) bool {
	host := s.session.copy.Host
	_, garbled := host.Draw("BlocksGarbled", 0, 0)
	if garbled && host.Random().IntN(2) == 0 {
		m = chance.Pick(host.Random(), invalidMessages...)
	}

	s.target.file.sender = s.session
	ack, err := s.accepted.Handle(m)
	s.target.file.sender = nil
	s.target.recordResult(err, m.Kind >= replica.Flush)
	if err != nil {
		return false
	}

	if garbled {
		ack = chance.Pick(host.Random(),
			replica.Ack{},
			replica.Ack{Kind: m.Kind, Offset: m.Offset, Length: m.Length, Differing: 1 << 63},
			replica.Ack{Kind: m.Kind + 1},
		)
	}
	s.acks = append(s.acks, ack)
	return true
}

// invalidMessages must end a stream without an effect.
var invalidMessages = []replica.Message{
	{},
	{Kind: replica.FlushWhole + 1},
	{Kind: replica.Write, Offset: 1 << 63, Length: 1 << 63},
	{Kind: replica.Write, Offset: SectorBytes, Length: 1<<64 - SectorBytes},
	{Kind: replica.Write, Length: (MaxSectors + 1) * SectorBytes},
	{Kind: replica.Write, Length: SectorBytes, Data: []byte{1}},
	{Kind: replica.Check, Length: SectorBytes, Data: []byte{1}},
	{Kind: replica.Replace, Length: SectorBytes, Data: []byte{1}},
	{Kind: replica.FlushWhole, Data: []byte{0xff}},
}

// deliverAcks passes the answer to the handshake, or the waiting answers, to the writer.
func (s *stream) deliverAcks() {
	session := s.session
	id := s.peer.Ref
	s.answering = false
	switch {
	case !s.isOpen():
		return
	case s.target != nil && !session.copy.Host.Reaches(s.target.Host):
		s.scheduleAnswer(retransmitTime)
		return
	case !s.connected && !s.broken:
		session.call(func() {
			s.connected = s.isOpen() && session.writer.Connected(id, s.label)
			if !s.connected {
				session.HangUp(id)
			}
		})
	}

	for len(s.acks) > 0 && s.isOpen() {
		session.writer.Acked(id, s.acks[0])
		s.acks = s.acks[1:]
	}
	if s.broken && s.isOpen() {
		session.HangUp(id)
		session.writer.Disconnected(id)
	}

	// The session dials, reports and ticks only after a call.
	session.call(func() {})
}
