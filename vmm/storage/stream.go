package storage

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"math"
	"os"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/qcow2"
)

// A disk is transferred as a header, its non-zero chunks in ascending order, and an end message with
// their checksum. A stream without the end message is incomplete.

// maxChunkBytes is the maximum size of a chunk, in bytes.
const maxChunkBytes = 256 << 10

// chunkSum is the running checksum of a disk's chunks.
type chunkSum struct {
	hash.Hash
	chunks uint64
}

func newDataSum() *chunkSum { return &chunkSum{Hash: sha256.New()} }

func (s *chunkSum) addChunk(c *logv1.VolumeChunk) {
	var head [16]byte
	binary.BigEndian.PutUint64(head[:], c.Offset)
	binary.BigEndian.PutUint64(head[8:], uint64(len(c.Data)))
	s.Write(head[:])
	s.Write(c.Data)
	s.chunks++
}

func (s *chunkSum) endMessage() *logv1.VolumeData {
	return &logv1.VolumeData{Part: &logv1.VolumeData_End{End: &logv1.VolumeEnd{Chunks: s.chunks, Sha256: s.Sum(nil)}}}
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
type SparseFile struct{ *os.File }

// SkipHole returns the offset of the disk file's next data, or math.MaxInt64 if only a hole follows. It skips
// nothing if the file system can't find holes.
func (f SparseFile) SkipHole(offset int64) (int64, error) {
	switch data, err := f.Seek(offset, unix.SEEK_DATA); {
	case errors.Is(err, unix.ENXIO):
		return math.MaxInt64, nil
	case err == nil:
		return data, nil
	}
	return offset, nil
}

// SendRaw sends a raw disk whose content does not change.
func SendRaw(ctx context.Context, d RawDisk, size int64, send func(*logv1.VolumeData) error) error {
	header := &logv1.VolumeHeader{Format: logv1.VolumeFormat_VOLUME_FORMAT_RAW, Bytes: uint64(size), SizeMib: (uint64(size) + 1<<20 - 1) >> 20}
	sum, err := sendContent(ctx, d, header, send)
	if err != nil {
		return err
	}
	return send(sum.endMessage())
}

// sendFile sends a file's header and chunks. The caller sends the end message.
func sendFile(ctx context.Context, f *os.File, header *logv1.VolumeHeader, send func(*logv1.VolumeData) error) (*chunkSum, error) {
	return sendContent(ctx, SparseFile{f}, header, send)
}

func sendContent(ctx context.Context, f RawDisk, header *logv1.VolumeHeader, send func(*logv1.VolumeData) error) (*chunkSum, error) {
	if err := send(&logv1.VolumeData{Part: &logv1.VolumeData_Header{Header: header}}); err != nil {
		return nil, err
	}
	sum := newDataSum()
	return sum, eachChunk(ctx, f, int64(header.Bytes), func(c *logv1.VolumeChunk) error {
		sum.addChunk(c)
		return send(&logv1.VolumeData{Part: &logv1.VolumeData_Chunk{Chunk: c}})
	})
}

// eachChunk calls take with each non-zero chunk of a file. Holes are not read.
func eachChunk(ctx context.Context, f RawDisk, size int64, yield func(*logv1.VolumeChunk) error) error {
	buf := make([]byte, maxChunkBytes)
	for at := int64(0); at < size; {
		var err error
		if at, err = f.SkipHole(at); err != nil || at >= size {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := f.ReadAt(buf[:min(maxChunkBytes, size-at)], at)
		if err != nil && err != io.EOF {
			return err
		}
		if n == 0 {
			return io.ErrUnexpectedEOF
		}
		if !hostfs.IsZero(buf[:n]) {
			if err := yield(&logv1.VolumeChunk{Offset: uint64(at), Data: append([]byte(nil), buf[:n]...)}); err != nil {
				return err
			}
		}
		at += int64(n)
	}
	return nil
}

// receiveChunks truncates f to size, writes the incoming chunks and verifies their checksum. No
// chunk may extend beyond the offset most.
func receiveChunks(f *os.File, size, limit uint64, next func() (*logv1.VolumeData, error)) error {
	if err := f.Truncate(int64(size)); err != nil {
		return err
	}
	sum := newDataSum()
	at := uint64(0)
	for {
		part, err := next()
		if errors.Is(err, io.EOF) {
			err = fmt.Errorf("%w: the data end too early", ErrTransfer)
		}
		if err != nil {
			return err
		}
		switch p := part.GetPart().(type) {
		case *logv1.VolumeData_Chunk:
			c := p.Chunk
			n := uint64(len(c.Data))
			if c.Offset < at || n == 0 || n > maxChunkBytes || c.Offset > limit || c.Offset+n > limit {
				return fmt.Errorf("%w: %d bytes at %d are out of range or out of order", ErrTransfer, n, c.Offset)
			}
			sum.addChunk(c)
			at = c.Offset + n
			if _, err := f.WriteAt(c.Data, int64(c.Offset)); err != nil {
				return err
			}
		case *logv1.VolumeData_End:
			if p.End.Chunks != sum.chunks || string(p.End.Sha256) != string(sum.Sum(nil)) {
				return fmt.Errorf("%w: the checksum does not match the data", ErrTransfer)
			}
			return nil
		default:
			return fmt.Errorf("%w: unknown kind of message", ErrTransfer)
		}
	}
}

// SendDisk sends the disk image at path. verify is called after the last chunk, and returns an error if
// a VM may have written to the disk in the meantime. The stream then has no end message.
func SendDisk(ctx context.Context, path string, format logv1.VolumeFormat, verify func() error, send func(*logv1.VolumeData) error) error {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrTransfer, err)
	}
	defer f.Close()
	before, err := f.Stat()
	if err != nil {
		return err
	}
	size := before.Size()
	if format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		if size, err = qcow2.Size(f); err != nil {
			return fmt.Errorf("%w: %w", ErrTransfer, err)
		}
	}
	sum, err := sendFile(ctx, f, &logv1.VolumeHeader{Format: format, Bytes: uint64(before.Size()), SizeMib: uint64(size+1<<20-1) >> 20}, send)
	if err != nil {
		return err
	}
	if err := verify(); err != nil {
		return err
	}
	if after, err := os.Lstat(path); err != nil || after.Size() != before.Size() || !after.ModTime().Equal(before.ModTime()) {
		return errors.Join(ErrWritten, err)
	}
	return send(sum.endMessage())
}
