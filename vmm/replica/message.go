package replica

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Kind is the type of a Message.
type Kind uint8

const (
	// Adopt is the first message of a stream. The copy stores the session only now, and not at the handshake. If
	// the handshake's answer is lost, the writer would otherwise take an unknown file for a known one.
	Adopt Kind = iota + 1
	// AdoptPartial is Adopt for a copy that flushes don't wait for. The copy becomes partial with its next Write.
	AdoptPartial
	// Write stores Data at Offset. Without Data, it stores Length zeros.
	Write
	// Check has a SHA-256 for each chunk of a range, as the writer has it now.
	Check
	// Flush makes all earlier messages durable.
	Flush
	// FlushWhole is Flush for a counted copy that lacks nothing.
	FlushWhole
	// Close is the last message of a session, for a copy that is equal to the writer's.
	Close
)

// Message is one item of the stream from a writer to a copy.
type Message struct {
	Kind           Kind
	Offset, Length uint64 // in bytes
	Data           []byte
}

// Ack answers a Message. A copy answers each one, in order.
type Ack struct {
	Kind Kind
	// Differing has a bit for each chunk of a Check that differs, the first chunk in the lowest bit.
	Differing uint64
}

// ErrProtocol means that the other side has sent something invalid. The stream must end.
var ErrProtocol = errors.New("invalid message in the stream of a copy")

// File is one copy of a volume, with its label. Callers pass only ranges within its size.
type File interface {
	// Read returns the bytes of a range, or nil for a range that is known to have only zeros.
	Read(offset, length uint64) ([]byte, error)
	// Write stores data at offset, or length zeros if data is nil. The result need not be durable.
	Write(offset, length uint64, data []byte) error
	// StoreLabel replaces the label atomically and durably.
	StoreLabel(*logv1.CopyLabel) error
}

// maxRun is the most chunks in one Check.
const maxRun = 64

// hashChunks returns the SHA-256 of each chunk of a range. The hash of a chunk of zeros is zero.
func hashChunks(f File, offset, length, chunk uint64) ([]byte, error) {
	data, err := f.Read(offset, length)
	hashes := make([]byte, (length+chunk-1)/chunk*sha256.Size)
	for at := uint64(0); at < uint64(len(data)); at += chunk {
		if piece := data[at:min(at+chunk, length)]; slices.ContainsFunc(piece, func(b byte) bool { return b != 0 }) {
			sum := sha256.Sum256(piece)
			copy(hashes[at/chunk*sha256.Size:], sum[:])
		}
	}
	return hashes, err
}

// CompareEpochs orders two epochs. Nil is before all others.
func CompareEpochs(a, b *logv1.Incarnation) int {
	return cmp.Or(cmp.Compare(a.GetGeneration(), b.GetGeneration()), cmp.Compare(a.GetIndex(), b.GetIndex()))
}

// SameCopy reports whether two ids name the same file.
func SameCopy(a, b *logv1.CopyID) bool {
	return a.GetNodeId() == b.GetNodeId() && a.GetCopy() == b.GetCopy()
}

// NeedsSession reports whether a copy must join the set, leave it, or show that it works again. The writer's host then
// runs a session, even without a guest.
func NeedsSession(o *logv1.ReplicationOrder) bool {
	return o.GetWriter() && slices.ContainsFunc(o.Peers, func(p *logv1.CopyPeer) bool {
		return p.InSync == p.Retiring || p.Failing
	})
}

// MayReplace reports whether the host may replace the file of a copy without a session. No mirror is in the set, and
// no session with that order proposes to add one. The label must first be stored as not closed.
func MayReplace(o *logv1.ReplicationOrder) bool {
	return o.GetWriter() && !slices.ContainsFunc(o.Peers, func(p *logv1.CopyPeer) bool { return p.InSync || !p.Retiring })
}
