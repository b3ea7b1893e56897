package bolt

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// walSuffix is appended to the path of a database for that of its write-ahead log.
const walSuffix = "-wal"

const (
	// walSize limits the work of a checkpoint, which delays one batch.
	walSize       = 1 << 20
	sectorSize    = 512
	sectorHeader  = 16
	sectorPayload = sectorSize - sectorHeader
	// blockSize is the unit of writes. A drive would have to read a physical block to change a part of it.
	blockSize = 4096
)

// The offsets in the header of a sector, after its checksum.
const (
	sectorCheckpointAt = 4
	sectorFrameStartAt = 12
	sectorFrameSizeAt  = 14
)

// sectorAt returns sector i of content.
func sectorAt(content []byte, i int) []byte { return content[i*sectorSize:][:sectorSize] }

// wal is the write-ahead log: the operations after the last checkpoint, in frames. The package's comment has the format.
type wal struct {
	file vfs.File // nil: each write is a checkpoint
	// checkpoint is the id of the checkpoint that new frames follow. 0: the next write must be a checkpoint.
	checkpoint uint64
	next       int       // the first free sector
	ops        []core.Op // of all frames
	content    []byte    // of the file; Go aligns so large an array to a page
	payload    []byte    // the buffer for one frame
}

// createWAL returns a log that is written completely, so that later syncs change no metadata and need no space.
func createWAL(machine *Env, path string) (wal, error) {
	f, err := machine.FS.Open(path, os.O_CREATE)
	if err != nil {
		return wal{}, err
	}
	discard := func(cause error) (wal, error) { return wal{}, errors.Join(cause, f.Close(), machine.FS.Remove(path)) }
	overwriteInPlace(f)

	// One large write would be cached as one folio, which each sync must scan.
	w := wal{file: f, content: unusedSectors(machine.WALBytes / sectorSize)}
	for at := 0; at < len(w.content); at += blockSize {
		if _, err := f.WriteAt(w.content[at:at+blockSize], int64(at)); err != nil {
			return discard(err)
		}
	}

	if err := f.Truncate(int64(len(w.content))); err != nil { // the file may have existed
		return discard(err)
	}
	if err := f.Sync(); err != nil {
		return discard(err)
	}
	if err := machine.FS.SyncDir(filepath.Dir(path)); err != nil {
		return discard(err)
	}

	f.SetDirect(true) // a write and its sync are faster so
	return w, nil
}

// restart empties the log after a checkpoint. The old sectors stay in the file, and are ignored because of their id.
func (w *wal) restart(checkpoint uint64) {
	w.checkpoint = checkpoint
	w.next = 0
	clear(w.ops)
	w.ops = w.ops[:0]
}

func (w *wal) close() {
	if w.file != nil {
		_ = w.file.Close() // each write was synced
	}
}

// writeBlocks writes the blocks that have the bytes from start to end.
func (w *wal) writeBlocks(start, end int) error {
	start = start / blockSize * blockSize
	end = (end + blockSize - 1) / blockSize * blockSize

	_, err := w.file.WriteAt(w.content[start:end], int64(start))
	if errors.Is(err, unix.EINVAL) { // O_DIRECT needs a larger alignment here
		w.file.SetDirect(false)
		_, err = w.file.WriteAt(w.content[start:end], int64(start))
	}
	return err
}

// unusedSectors returns sectors that follow no checkpoint. They have checksums, so that a sector of zeros means damage.
func unusedSectors(count int) []byte {
	content := bytes.Repeat([]byte{0xfe}, count*sectorSize) // an even id, which no checkpoint has
	for i := range count {
		sector := sectorAt(content, i)
		binary.BigEndian.PutUint32(sector, sectorChecksum(i, sector))
	}
	return content
}

// openWAL returns the log that follows a checkpoint. The next write must be a checkpoint, because the last frame may be torn.
// The caller closes the log, also after an error.
func openWAL(machine *Env, path string, checkpoint uint64) (w wal, err error) {
	w.file, err = machine.FS.Open(path, 0)
	if errors.Is(err, os.ErrNotExist) {
		return w, corruptionError("the daemon was not stopped, and %s with its last changes is missing", path)
	}
	if err != nil {
		return w, err
	}

	if err := w.file.Sync(); err != nil { // the last process may have ended before its sync
		return w, err
	}
	w.file.DropCache(0, 0) // after a failed sync, only the cache may have the last frame

	w.content, err = readWhole(w.file, machine.WALBytes)
	if err != nil {
		return w, fmt.Errorf("%s: %w", path, err)
	}
	w.ops, err = readFrames(w.content, checkpoint)
	if err != nil {
		return w, fmt.Errorf("%s: %w", path, err)
	}

	w.file.SetDirect(true)
	return w, nil
}

// readWhole returns the content of a file that must have size bytes.
func readWhole(f vfs.File, size int) ([]byte, error) {
	info, err := f.Info()
	if err != nil {
		return nil, err
	}
	if info.Size != int64(size) {
		return nil, corruptionError("the file has %d bytes, and not %d", info.Size, size)
	}

	content := make([]byte, size)
	return content, readFull(f, content, 0)
}

// tryAppend writes ops as one durable frame, and reports whether it could. Otherwise they need a checkpoint.
func (w *wal) tryAppend(ops []core.Op) (bool, error) {
	free := len(w.content)/sectorSize - w.next
	w.payload = protowire.AppendVarint(w.payload[:0], uint64(len(ops)))
	for _, op := range ops {
		if len(w.payload)+len(op.Value) > free*sectorPayload {
			return false, nil
		}
		w.payload = appendOp(w.payload, op)
	}

	count := (len(w.payload) + sectorPayload - 1) / sectorPayload
	if w.checkpoint == withoutWAL || count > free {
		return false, nil
	}

	w.fillSectors(count)
	if err := w.writeBlocks(w.next*sectorSize, (w.next+count)*sectorSize); err != nil {
		return false, err
	}
	w.next += count
	w.ops = append(w.ops, ops...)
	return true, w.file.Sync()
}

// fillSectors stores the payload as a frame of count sectors in content, from the first free sector on.
func (w *wal) fillSectors(count int) {
	for i := range count {
		position := w.next + i
		sector := sectorAt(w.content, position)
		clear(sector)

		binary.BigEndian.PutUint64(sector[sectorCheckpointAt:], w.checkpoint)
		binary.BigEndian.PutUint16(sector[sectorFrameStartAt:], uint16(w.next))
		binary.BigEndian.PutUint16(sector[sectorFrameSizeAt:], uint16(count))
		copy(sector[sectorHeader:], w.payload[i*sectorPayload:])
		binary.BigEndian.PutUint32(sector, sectorChecksum(position, sector))
	}
}

// sectorChecksum covers the position, so that a misdirected write is detected.
func sectorChecksum(position int, sector []byte) uint32 {
	return crc32.Update(uint32(position), castagnoli, sector[crcLen:])
}

// readFrames returns the operations of the complete frames that follow a checkpoint. Only the last frame may lack sectors.
func readFrames(content []byte, checkpoint uint64) (ops []core.Op, err error) {
	var payload []byte // of the sectors from first on
	first := 0         // the sector after the last complete frame
	for i := range len(content) / sectorSize {
		sector := sectorAt(content, i)
		if binary.BigEndian.Uint32(sector) != sectorChecksum(i, sector) {
			return nil, corruptionError("sector %d does not match its checksum", i)
		}

		// The sector is unused or old. A torn write leaves such sectors within its frame.
		if binary.BigEndian.Uint64(sector[sectorCheckpointAt:]) != checkpoint {
			continue
		}

		// A frame is written only after its predecessor is durable, so a gap before it is damage.
		frameStart := int(binary.BigEndian.Uint16(sector[sectorFrameStartAt:]))
		if frameStart != first {
			return nil, corruptionError("the frame at sector %d is incomplete, and sector %d has a later one", first, i)
		}

		payload = append(payload, sector[sectorHeader:]...)
		frameSectors := int(binary.BigEndian.Uint16(sector[sectorFrameSizeAt:]))
		if len(payload) != frameSectors*sectorPayload {
			continue
		}

		ops, err = decodeOps(ops, payload)
		if err != nil {
			return nil, corruptionError("the frame at sector %d: %v", first, err)
		}
		first = i + 1
		payload = nil
	}
	return ops, nil
}

// The kinds of operations in a frame.
const (
	kindPut = iota
	kindDelete
	kindRange
)

func appendOp(b []byte, op core.Op) []byte {
	kind := byte(kindPut)
	value := op.Value
	if isRange(op) {
		kind = kindRange
		value = op.End
	} else if op.Value == nil {
		kind = kindDelete
	}

	b = append(b, byte(op.Table), kind)
	b = protowire.AppendBytes(b, op.Key)
	return protowire.AppendBytes(b, value)
}

// decodeOps appends the operations in the payload of a frame to ops. They share its memory.
func decodeOps(ops []core.Op, payload []byte) ([]core.Op, error) {
	count, size := protowire.ConsumeVarint(payload)
	if size < 0 {
		return nil, errIncompleteOp
	}
	payload = payload[size:]

	for range count {
		op, rest, err := decodeOp(payload)
		if err != nil {
			return nil, err
		}
		ops = append(ops, op)
		payload = rest
	}
	return ops, nil
}

var errIncompleteOp = errors.New("an operation is incomplete")

// decodeOp undoes appendOp for the start of b, and returns the bytes that follow.
func decodeOp(b []byte) (op core.Op, rest []byte, err error) {
	if len(b) < 2 {
		return core.Op{}, nil, errIncompleteOp
	}
	op.Table = core.Table(b[0])
	kind := b[1]
	b = b[2:]

	key, keySize := protowire.ConsumeBytes(b)
	if keySize < 0 {
		return core.Op{}, nil, errIncompleteOp
	}
	value, valueSize := protowire.ConsumeBytes(b[keySize:])
	if valueSize < 0 {
		return core.Op{}, nil, errIncompleteOp
	}

	op.Key = key
	switch kind {
	case kindPut:
		op.Value = value
	case kindRange:
		op.Range = true
		op.End = value
	}
	return op, b[keySize+valueSize:], validateOp(op)
}
