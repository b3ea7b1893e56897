package peer

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
)

// A frame is its length, four bytes big-endian, and that many bytes.
const (
	frameHeaderSize = 4
	// maxFrame bounds one envelope. The largest are a Grant with every
	// assignment of a host and a batch of log entries: a few MiB.
	maxFrame = 64 << 20
	// bulkFrameSize is the frame size of bulk transfers.
	bulkFrameSize = 256 << 10
	// maxKeptBuffer is the largest buffer that a connection keeps for its next frame.
	maxKeptBuffer = 1 << 20
)

// appendFrame appends one frame to a buffer.
func appendFrame(buf, payload []byte) []byte {
	buf = binary.BigEndian.AppendUint32(buf, uint32(len(payload)))
	return append(buf, payload...)
}

// readFrame replaces the content of buf with the next frame. The buffer grows only as data arrives,
// so a forged length can't allocate memory.
func readFrame(r io.Reader, buf *bytes.Buffer, limit uint32) error {
	var head [frameHeaderSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return err
	}
	size := binary.BigEndian.Uint32(head[:])
	if size > limit {
		return fmt.Errorf("a frame of %d bytes is longer than %d", size, limit)
	}

	buf.Reset()
	_, err := io.CopyN(buf, r, int64(size))
	if err == io.EOF { // within the frame
		return io.ErrUnexpectedEOF
	}
	return err
}
