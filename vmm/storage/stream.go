package storage

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protodelim"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A disk is transferred as a header, its non-zero chunks in ascending order, and an end message with
// their checksum. A stream without the end message is incomplete.

// maxChunkBytes is the maximum size of a chunk, in bytes.
const maxChunkBytes = 256 << 10

// sendFunc sends the next message of a stream.
type sendFunc = func(*logv1.VolumeData) error

// nextFunc returns the next message of a stream.
type nextFunc = func() (*logv1.VolumeData, error)

func headerPart(header *logv1.VolumeHeader) *logv1.VolumeData {
	return &logv1.VolumeData{Part: &logv1.VolumeData_Header{Header: header}}
}

func endPart(end *logv1.VolumeEnd) *logv1.VolumeData {
	return &logv1.VolumeData{Part: &logv1.VolumeData_End{End: end}}
}

// rawHeader returns the header of a raw file with size bytes.
func rawHeader(size int64) *logv1.VolumeHeader {
	return &logv1.VolumeHeader{Format: rawFormat, Bytes: uint64(size), SizeMib: ceilMiB(size)}
}

// chunkSum is the running checksum of a disk's chunks. It covers the offset, the length and the data of each.
type chunkSum struct {
	hash   hash.Hash
	chunks uint64
}

func newChunkSum() *chunkSum { return &chunkSum{hash: sha256.New()} }

func (s *chunkSum) addChunk(chunk *logv1.VolumeChunk) {
	var head [16]byte
	binary.BigEndian.PutUint64(head[:8], chunk.Offset)
	binary.BigEndian.PutUint64(head[8:], uint64(len(chunk.Data)))
	s.hash.Write(head[:])
	s.hash.Write(chunk.Data)
	s.chunks++
}

func (s *chunkSum) endMessage() *logv1.VolumeData {
	return endPart(&logv1.VolumeEnd{Chunks: s.chunks, Sha256: s.hash.Sum(nil)})
}

func (s *chunkSum) matches(end *logv1.VolumeEnd) bool {
	return end.Chunks == s.chunks && bytes.Equal(end.Sha256, s.hash.Sum(nil))
}

var (
	// ErrTransfer means that a disk cannot be sent or received now.
	ErrTransfer = errors.New("the disk can't be copied")
	// ErrWritten means that a disk has changed while it was sent.
	ErrWritten = fmt.Errorf("%w: the disk was written during the transfer; the VM may have been started or resumed", ErrTransfer)
)

// RawDisk is content that may have holes. The caller reads in ascending order.
type RawDisk interface {
	io.ReaderAt
	// SkipHole returns the first position from offset on that may have data, or one beyond the content.
	SkipHole(offset int64) (int64, error)
}

// SparseFile is a raw disk in a local file, whose holes a reader can skip.
type SparseFile struct{ vfs.File }

// Sparse returns a file of Linux as a SparseFile.
func Sparse(file *os.File) SparseFile { return SparseFile{vfs.OSFile{File: file}} }

// SkipHole returns the offset of the disk file's next data, or of its end if only a hole follows. It skips
// nothing if the file system can't find holes.
func (f SparseFile) SkipHole(offset int64) (int64, error) {
	dataOffset, err := f.NextData(offset)
	if errors.Is(err, unix.ENXIO) {
		// If the file has shrunk, the caller's read at its end fails.
		info, err := f.Info()
		return max(offset, info.Size), err
	}
	if err != nil {
		return offset, nil
	}
	return dataOffset, nil
}

// SendRaw sends a raw disk of size bytes, whose content does not change.
func SendRaw(ctx context.Context, disk RawDisk, size int64, send func(*logv1.VolumeData) error) error {
	sum, err := sendContent(ctx, disk, rawHeader(size), send)
	if err != nil {
		return err
	}
	return send(sum.endMessage())
}

// sendContent sends the header and the chunks of a disk. The caller sends the end message.
func sendContent(ctx context.Context, disk RawDisk, header *logv1.VolumeHeader, send sendFunc) (*chunkSum, error) {
	if err := send(headerPart(header)); err != nil {
		return nil, err
	}

	sum := newChunkSum()
	err := eachChunk(ctx, disk, int64(header.Bytes), func(chunk *logv1.VolumeChunk) error {
		sum.addChunk(chunk)
		return send(&logv1.VolumeData{Part: &logv1.VolumeData_Chunk{Chunk: chunk}})
	})
	return sum, err
}

// eachChunk calls yield with each non-zero chunk of a disk. Holes are not read.
func eachChunk(ctx context.Context, disk RawDisk, size int64, yield func(*logv1.VolumeChunk) error) error {
	buf := make([]byte, min(size, maxChunkBytes))
	for position := int64(0); position < size; {
		offset, err := disk.SkipHole(position)
		if err != nil {
			return err
		}
		if offset >= size {
			return nil
		}
		if err := ctx.Err(); err != nil {
			return err
		}

		wanted := min(maxChunkBytes, size-offset)
		length, err := disk.ReadAt(buf[:wanted], offset)
		if err != nil && err != io.EOF {
			return err
		}
		if length == 0 {
			return io.ErrUnexpectedEOF
		}

		if data := buf[:length]; !hostfs.IsZero(data) {
			chunk := &logv1.VolumeChunk{Offset: uint64(offset), Data: bytes.Clone(data)}
			if err := yield(chunk); err != nil {
				return err
			}
		}
		position = offset + int64(length)
	}
	return nil
}

// receiveChunks truncates a file to size, writes the incoming chunks and verifies their checksum. No
// chunk may extend beyond the offset limit. The caller syncs the file.
func receiveChunks(file vfs.File, size, limit uint64, next nextFunc) error {
	if err := file.Truncate(int64(size)); err != nil {
		return err
	}
	return eachReceivedChunk(limit, next, func(chunk *logv1.VolumeChunk) error {
		_, err := file.WriteAt(chunk.Data, int64(chunk.Offset))
		return err
	})
}

// CopyRaw writes the content of an untrusted stream of SendRaw, with zeros for its holes. The content is valid only
// if CopyRaw returns nil.
func CopyRaw(w io.Writer, next func() (*logv1.VolumeData, error)) error {
	first, err := next()
	if err != nil {
		return err
	}
	size := first.GetHeader().GetBytes()
	if size == 0 || size > maxFileBytes {
		return fmt.Errorf("%w: the data have no valid header", ErrTransfer)
	}

	zeros := make([]byte, maxChunkBytes)
	position := uint64(0)
	write := func(chunk *logv1.VolumeChunk) error {
		for position < chunk.Offset {
			written, err := w.Write(zeros[:min(chunk.Offset-position, maxChunkBytes)])
			if err != nil {
				return err
			}
			position += uint64(written)
		}
		position += uint64(len(chunk.Data))
		_, err := w.Write(chunk.Data)
		return err
	}
	if err := eachReceivedChunk(size, next, write); err != nil {
		return err
	}
	return write(&logv1.VolumeChunk{Offset: size})
}

// eachReceivedChunk calls write with each chunk up to the end message, and checks that they ascend and end before limit.
func eachReceivedChunk(limit uint64, next nextFunc, write func(*logv1.VolumeChunk) error) error {
	sum := newChunkSum()
	previousEnd := uint64(0)
	for {
		message, err := next()
		if errors.Is(err, io.EOF) {
			return fmt.Errorf("%w: the data end too early", ErrTransfer)
		}
		if err != nil {
			return err
		}

		switch part := message.GetPart().(type) {
		case *logv1.VolumeData_Chunk:
			chunk := part.Chunk
			if err := checkChunk(chunk, previousEnd, limit); err != nil {
				return err
			}
			sum.addChunk(chunk)
			previousEnd = chunk.Offset + uint64(len(chunk.Data))
			if err := write(chunk); err != nil {
				return err
			}

		case *logv1.VolumeData_End:
			if !sum.matches(part.End) {
				return fmt.Errorf("%w: the checksum does not match the data", ErrTransfer)
			}
			return nil

		default:
			return fmt.Errorf("%w: unknown kind of message", ErrTransfer)
		}
	}
}

// checkChunk returns an error unless an untrusted chunk lies between the offsets start and limit.
func checkChunk(chunk *logv1.VolumeChunk, start, limit uint64) error {
	length := uint64(len(chunk.Data))
	isLengthValid := length > 0 && length <= maxChunkBytes
	isOffsetValid := chunk.Offset >= start && chunk.Offset <= limit // so the sum below can't overflow
	if isLengthValid && isOffsetValid && chunk.Offset+length <= limit {
		return nil
	}
	return fmt.Errorf("%w: %d bytes at %d are out of range or out of order", ErrTransfer, length, chunk.Offset)
}

// SendDisk sends the disk image at path. verify is called after the last chunk, and returns an error if
// a VM may have written to the disk in the meantime. The stream then has no end message.
func SendDisk(ctx context.Context, fsys vfs.FS, path string, verify func() error, send func(*logv1.VolumeData) error) error {
	file, err := fsys.OpenRead(path)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrTransfer, err)
	}
	defer file.Close()

	before, err := file.Info()
	if err != nil {
		return err
	}

	sum, err := sendContent(ctx, SparseFile{file}, rawHeader(before.Size), send)
	if err != nil {
		return err
	}

	// Without the end message, the receiver discards the chunks, which may be from different moments.
	if err := verify(); err != nil {
		return err
	}
	after, err := fsys.Lstat(path)
	isModified := after.Size != before.Size || !after.ModTime.Equal(before.ModTime)
	if err != nil || isModified {
		return errors.Join(ErrWritten, err)
	}
	return send(sum.endMessage())
}

// partWriter returns a function that writes the next message of a stream.
func partWriter(w io.Writer) sendFunc {
	return func(part *logv1.VolumeData) error {
		_, err := protodelim.MarshalTo(w, part)
		return err
	}
}

// partReader returns a function that reads the next message of a stream. Each stream has its own end, so EOF is an error.
func partReader(r *bufio.Reader) nextFunc {
	return func() (*logv1.VolumeData, error) {
		part := &logv1.VolumeData{}
		err := protodelim.UnmarshalFrom(r, part)
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return part, err
	}
}
