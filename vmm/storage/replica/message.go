package replica

import (
	"errors"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Kind is the type of a Message.
type Kind uint8

const (
	// Adopt is the first message of a stream. The copy stores the session only now, and not at the handshake. If
	// the handshake's answer is lost, the writer would otherwise take an unknown file for a known one.
	Adopt Kind = iota + 1
	// AdoptPartial is Adopt for a copy that flushes don't wait for. The copy becomes partial with its next change.
	AdoptPartial
	// Write stores Data at Offset. Without Data, it stores Length zeros.
	Write
	// Replace is Write for a range in which the mirror may have the only good version. The mirror saves that first.
	Replace
	// Repair is Replace without an entry in the activity log. An entry would let the next crash resolve the other
	// differences of the region, without a user's choice.
	Repair
	// Check has a SHA-256 for each chunk of a range, as the writer has it now. Without Data, the range has only zeros,
	// and any length.
	Check
	// Verify is Check for a scrub, which reads from the disk instead of the cache.
	Verify
	// Fetch asks for the bytes of a range.
	Fetch
	// Flush makes all earlier messages durable. Data is empty, or an encoded CopyLabel with a mark to store.
	Flush
	// FlushWhole is Flush for a counted copy that lacks nothing. With the mark, the copy also takes over the checkpoints
	// and the activity log of that label.
	FlushWhole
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
	// Offset and Length are the part of a Check or a Verify that the copy has read, in bytes. That is all of a message with
	// hashes. In a range of zeros, the copy skips its own hole, and reads one run. The writer asks again for what follows.
	Offset, Length uint64
	// Differing and Unreadable have a bit for each such chunk of that part, the first chunk in the lowest bit.
	// For a Fetch, Unreadable is 1 if a part of the range can't be read.
	Differing, Unreadable uint64
	// Data answers a Fetch, and is empty for a range of zeros.
	Data []byte
}

// MaxFetch is the length of the largest Fetch.
const MaxFetch = 2 << 20

// maxRun is the most chunks that a copy reads for one message.
const maxRun = 64

// ErrProtocol means that the other side has sent something invalid. The stream must end.
var ErrProtocol = errors.New("invalid message in the stream of a copy")

// encodeLabel returns the Data of a flush.
func encodeLabel(label *logv1.CopyLabel) []byte {
	data, err := proto.Marshal(label)
	if err != nil {
		panic(err) // a label has no strings, which could be invalid
	}
	return data
}

// DecodeLabel decodes an untrusted label. The error is ErrProtocol.
func DecodeLabel(data []byte) (*logv1.CopyLabel, error) {
	label := new(logv1.CopyLabel)
	options := proto.UnmarshalOptions{DiscardUnknown: true}
	if err := options.Unmarshal(data, label); err != nil {
		return nil, ErrProtocol
	}
	if len(label.InSyncCopies) > MaxCopies || !isValidLog(label.Log) {
		return nil, ErrProtocol
	}
	return label, nil
}
