package replica

import (
	"bytes"
	"crypto/sha256"
	"errors"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// ErrFenced means that a newer session or stream has replaced the caller's.
var ErrFenced = errors.New("a newer writer has this copy")

// Mirror is the file of a Receiver.
type Mirror interface {
	File
	// LoadLabel returns the stored label, which anybody may have replaced.
	LoadLabel() (*logv1.CopyLabel, error)
	// Sync makes all earlier writes, and the size, durable.
	Sync() error
	// Grow extends the file with zeros to at least size bytes. A size above the volume's is an error.
	Grow(size uint64) error
}

// Receiver applies the streams of writers to a mirror. After an error, the caller ends that stream.
type Receiver struct {
	labelStore
	mirror Mirror
	config Config
	stream *Stream // the only one that may change the file
}

// Stream is one connection from a writer.
type Stream struct {
	receiver *Receiver
	epoch    *logv1.Incarnation
	size     uint64
	adopted  bool
	// isCatchingUp is set if the label must become partial before the next change.
	isCatchingUp bool
}

// NewReceiver returns a receiver for a file with its stored label. No Writer may have the file. Config.Size is ignored.
func NewReceiver(config Config, file Mirror, label *logv1.CopyLabel) *Receiver {
	return &Receiver{labelStore: labelStore{file: file, label: label}, mirror: file, config: config}
}

// Accept begins a stream for a volume of size bytes, ends the previous one, and returns the label for
// Writer.Connected. The caller has verified that the connection is from the session with that epoch.
func (r *Receiver) Accept(epoch *logv1.Incarnation, size uint64) (*Stream, *logv1.CopyLabel, error) {
	if CompareEpochs(epoch, r.label.Epoch) < 0 {
		mark.Reach("copies: an ended session connects to a mirror")
		return nil, nil, ErrFenced
	}
	r.stream = nil // the previous stream ends, also if this one fails below

	// The directory may have been put back from a snapshot while the receiver was running.
	stored, err := r.mirror.LoadLabel()
	if err != nil {
		return nil, nil, err
	}
	r.label = stored
	if CompareEpochs(epoch, r.label.Epoch) < 0 {
		return nil, nil, ErrFenced
	}

	if err := r.forgetIfShrunk(); err != nil {
		return nil, nil, err
	}
	if err := r.grow(size); err != nil {
		return nil, nil, err
	}
	err = r.relabel(func(label *logv1.CopyLabel) {
		label.Epoch = epoch
		label.SizeBytes = max(label.SizeBytes, size)
	})
	if err != nil {
		return nil, nil, err
	}

	r.stream = &Stream{receiver: r, epoch: epoch, size: size}
	return r.stream, r.label, nil
}

// forgetIfShrunk gives a file that has shrunk the label of a new mirror, before its growth would hide the loss.
// The label keeps what a restored cluster needs to know about earlier writers to locate the volume.
func (r *Receiver) forgetIfShrunk() error {
	if err := checkSize(r.file, r.label); !errors.Is(err, ErrShrunk) {
		return err
	}
	return r.relabel(func(label *logv1.CopyLabel) {
		label.Partial = true
		label.SizeBytes = 0
		label.Session = nil
		label.Checkpoint = nil
		label.Confirmed = nil
		label.Log = nil
	})
}

// grow makes a size durable, so that the label can have it.
func (r *Receiver) grow(size uint64) error {
	if err := r.mirror.Grow(size); err != nil {
		return err
	}
	if size > r.label.SizeBytes {
		return r.mirror.Sync()
	}
	return nil
}

// Handle applies the next message of the stream, which is untrusted.
func (s *Stream) Handle(m Message) (Ack, error) {
	r := s.receiver
	if r.stream != s {
		mark.Reach("copies: a message arrives on a replaced stream")
		return Ack{}, ErrFenced
	}
	ack, err := s.apply(m)
	if err != nil {
		r.stream = nil
	}
	ack.Kind = m.Kind
	return ack, err
}

func (s *Stream) apply(m Message) (Ack, error) {
	r := s.receiver
	isInVolume := m.Offset <= s.size && m.Length <= s.size-m.Offset
	if !isInVolume {
		return Ack{}, ErrProtocol
	}

	// The first message of a stream must adopt the copy, and no later one may.
	isAdopt := m.Kind == Adopt || m.Kind == AdoptPartial
	if isAdopt == s.adopted {
		return Ack{}, ErrProtocol
	}

	if err := checkSize(r.file, r.label); err != nil {
		return Ack{}, err
	}

	switch m.Kind {
	case Adopt, AdoptPartial:
		return Ack{}, s.adopt(m.Kind)
	case Write, Replace, Repair:
		return Ack{}, s.write(m)
	case Check, Verify:
		return r.compare(m)
	case Fetch:
		return r.fetch(m)
	case Flush, FlushWhole:
		return Ack{}, s.flush(m)
	}
	return Ack{}, ErrProtocol
}

func (s *Stream) adopt(kind Kind) error {
	s.adopted = true
	s.isCatchingUp = kind == AdoptPartial
	return s.receiver.relabel(func(label *logv1.CopyLabel) {
		if CompareEpochs(label.Session, s.epoch) != 0 {
			label.Session = s.epoch
			label.Mark = 0
		}
	})
}

// write applies a Write, a Replace or a Repair.
func (s *Stream) write(m Message) error {
	r := s.receiver
	if len(m.Data) == 0 {
		m.Data = nil
	} else if uint64(len(m.Data)) != m.Length {
		return ErrProtocol
	}

	// The mirror may have the only good version of the range.
	if m.Kind != Write {
		if m.Length > maxRun*r.config.Chunk {
			return ErrProtocol
		}
		if err := saveLoser(r.file, m.Offset, m.Length, m.Data, r.config.Block); err != nil {
			return err
		}
	}

	// A catch-up sends its chunks out of order, so the file is not the volume of any one moment until it has ended.
	if s.isCatchingUp {
		if err := r.relabel(func(label *logv1.CopyLabel) { label.Partial = true }); err != nil {
			return err
		}
		s.isCatchingUp = false
	}

	// The log must have a range before it changes. See Repair for the exception.
	if m.Kind != Repair {
		if err := r.logRange(m.Offset, m.Length, r.config); err != nil {
			return err
		}
	}
	return r.file.Write(m.Offset, m.Length, m.Data)
}

// compare answers a Check or a Verify.
func (r *Receiver) compare(m Message) (ack Ack, _ error) {
	if len(m.Data) == 0 {
		m = r.skipHole(m)
	}
	ack.Offset = m.Offset
	ack.Length = m.Length

	chunk := r.config.Chunk
	chunks := divideUp(m.Length, chunk)
	if chunks > maxRun || uint64(len(m.Data)) != chunks*sha256.Size {
		return ack, ErrProtocol
	}
	if chunks == 0 {
		return ack, nil
	}

	if m.Kind == Verify {
		r.file.DropCache(m.Offset, m.Length)
		defer r.file.DropCache(m.Offset, m.Length) // a scrub would otherwise displace what guests have cached
	}

	// One read usually suffices. After a failure, a read of each chunk finds the unreadable ones.
	whole, wholeErr := r.file.Read(m.Offset, m.Length)
	readChunk := func(at, length uint64) ([]byte, error) {
		if wholeErr != nil {
			return r.file.Read(m.Offset+at, length)
		}
		return part(whole, at, length), nil
	}

	for i := range chunks {
		at := i * chunk
		length := min(chunk, m.Length-at)
		data, err := readChunk(at, length)
		if err != nil {
			ack.Unreadable |= 1 << i
			continue
		}
		if hash := hashChunks(data, length, chunk); !bytes.Equal(hash, hashAt(m.Data, i)) {
			ack.Differing |= 1 << i
		}
	}
	return ack, nil
}

// skipHole narrows the comparison of a range of zeros to the first run in which the mirror may have data, and gives it
// its hashes. If the mirror has a hole in all of the range, the result is the empty range at its end.
func (r *Receiver) skipHole(m Message) Message {
	chunk := r.config.Chunk
	skipped := m.Length
	if hole := r.file.HoleLength(m.Offset); hole < m.Length {
		skipped = hole - hole%chunk
	}

	m.Offset += skipped
	m.Length = min(m.Length-skipped, r.config.Run*chunk)
	m.Data = hashChunks(nil, m.Length, chunk)
	return m
}

func (r *Receiver) fetch(m Message) (Ack, error) {
	if m.Length > MaxFetch {
		return Ack{}, ErrProtocol
	}
	data, err := r.file.Read(m.Offset, m.Length)
	if err != nil {
		return Ack{Unreadable: 1}, nil
	}
	return Ack{Data: data}, nil
}

// flush applies a Flush or a FlushWhole.
func (s *Stream) flush(m Message) error {
	r := s.receiver
	writerLabel, err := DecodeLabel(m.Data)
	if err != nil {
		return err
	}
	// No writer has a checkpoint of a later session than its own.
	if CompareEpochs(writerLabel.Checkpoint.GetEpoch(), s.epoch) > 0 {
		return ErrProtocol
	}

	if err := r.mirror.Sync(); err != nil {
		return err
	}
	isWhole := m.Kind == FlushWhole
	if isWhole {
		s.isCatchingUp = false
	}

	// Without a mark there is nothing to store, unless a failed store must be repeated.
	hasMark := writerLabel.Mark != 0
	if !hasMark && !r.isUnsure {
		return nil
	}

	return r.relabel(func(label *logv1.CopyLabel) {
		label.Mark = max(label.Mark, writerLabel.Mark)
		if hasMark && isWhole {
			// The file is durably equal to the writer's now, so the writer's log is right for it too.
			label.Partial = false
			label.Checkpoint = writerLabel.Checkpoint
			label.Log = writerLabel.Log

			// The confirmed checkpoint is the latest known one, but never after the copy's own checkpoint.
			confirmed := later(label.Confirmed, writerLabel.Confirmed)
			label.Confirmed = earlier(confirmed, writerLabel.Checkpoint)
		}
	})
}
