package replica

import (
	"bytes"
	"crypto/sha256"
	"errors"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// ErrFenced means that a newer session or stream has replaced the caller's.
var ErrFenced = errors.New("a newer writer has this copy")

// Mirror is the file of a Receiver.
type Mirror interface {
	File
	// Sync makes all earlier writes, and the size, durable.
	Sync() error
	// Grow extends the file with zeros to at least size bytes. A size above the volume's is an error.
	Grow(size uint64) error
}

// Receiver applies the streams of writers to a mirror. After an error, the caller ends that stream.
type Receiver struct {
	file   Mirror
	label  *logv1.CopyLabel
	chunk  uint64
	stream *Stream // the only one that may change the file
	unsure bool    // the last StoreLabel has failed, maybe after it replaced the label
}

// Stream is one connection from a writer.
type Stream struct {
	receiver *Receiver
	epoch    *logv1.Incarnation
	size     uint64
	adopted  bool
	// isCatchingUp is set if the label must become partial before the next write.
	isCatchingUp bool
}

// NewLabel returns the label of a new, empty mirror.
func NewLabel(o *logv1.ReplicationOrder) *logv1.CopyLabel {
	return &logv1.CopyLabel{Epoch: o.Epoch, Partial: true}
}

// NewReceiver returns a receiver for a file with its stored label. No Writer may have the file. chunk is Config.Chunk.
func NewReceiver(file Mirror, label *logv1.CopyLabel, chunk uint64) *Receiver {
	return &Receiver{file: file, label: label, chunk: chunk}
}

// Accept begins a stream for a volume of size bytes, ends the previous one, and returns the label for
// Writer.Connected. The caller has verified that the connection is from the session with that epoch.
func (r *Receiver) Accept(epoch *logv1.Incarnation, size uint64) (*Stream, *logv1.CopyLabel, error) {
	if CompareEpochs(epoch, r.label.Epoch) < 0 {
		return nil, nil, ErrFenced
	}
	r.stream = nil
	if err := errors.Join(r.file.Grow(size), r.relabel(func(l *logv1.CopyLabel) { l.Epoch = epoch })); err != nil {
		return nil, nil, err
	}
	r.stream = &Stream{receiver: r, epoch: epoch, size: size}
	return r.stream, r.label, nil
}

// relabel stores a changed copy of the label, if it differs.
func (r *Receiver) relabel(change func(*logv1.CopyLabel)) error {
	next := proto.CloneOf(r.label)
	if change(next); proto.Equal(next, r.label) && !r.unsure {
		return nil
	}
	err := r.file.StoreLabel(next)
	if r.unsure = err != nil; err == nil {
		r.label = next
	}
	return err
}

// Handle applies the next message of the stream, which is untrusted.
func (s *Stream) Handle(m Message) (Ack, error) {
	r, ack := s.receiver, Ack{Kind: m.Kind}
	if r.stream != s {
		return ack, ErrFenced
	}
	err := ErrProtocol
	switch isAdopt := m.Kind == Adopt || m.Kind == AdoptPartial; {
	case m.Offset > s.size || m.Length > s.size-m.Offset || isAdopt == s.adopted:
	case isAdopt:
		s.adopted, s.isCatchingUp = true, m.Kind == AdoptPartial
		err = r.relabel(func(l *logv1.CopyLabel) { l.Session, l.Closed = s.epoch, false })
	case m.Kind == Write && len(m.Data) == 0:
		err = s.write(m.Offset, m.Length, nil)
	case m.Kind == Write && uint64(len(m.Data)) == m.Length:
		err = s.write(m.Offset, m.Length, m.Data)
	case m.Kind == Check && m.Length <= maxRun*r.chunk:
		ack.Differing, err = r.compare(m)
	case m.Kind == Flush:
		err = r.file.Sync()
	case m.Kind == FlushWhole, m.Kind == Close:
		s.isCatchingUp = false
		if err = r.file.Sync(); err == nil {
			err = r.relabel(func(l *logv1.CopyLabel) { l.Partial, l.Closed = false, m.Kind == Close })
		}
	}
	if err != nil || m.Kind == Close {
		r.stream = nil
	}
	return ack, err
}

func (s *Stream) write(offset, length uint64, data []byte) error {
	if s.isCatchingUp {
		if err := s.receiver.relabel(func(l *logv1.CopyLabel) { l.Partial = true }); err != nil {
			return err
		}
		s.isCatchingUp = false
	}
	return s.receiver.file.Write(offset, length, data)
}

func (r *Receiver) compare(m Message) (differing uint64, err error) {
	own, err := hashChunks(r.file, m.Offset, m.Length, r.chunk)
	if err != nil {
		return 0, err
	}
	if len(own) != len(m.Data) {
		return 0, ErrProtocol
	}
	for i := 0; i < len(own); i += sha256.Size {
		if !bytes.Equal(own[i:i+sha256.Size], m.Data[i:i+sha256.Size]) {
			differing |= 1 << (i / sha256.Size)
		}
	}
	return differing, nil
}
