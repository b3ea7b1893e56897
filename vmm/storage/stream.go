package storage

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/qcow2"
)

// A disk is transferred as a header, its non-zero chunks in ascending order, and an end message with
// their checksum. A stream without the end message is incomplete.

// MostChunk is the maximum size of a chunk, in bytes.
const MostChunk = 256 << 10

// dataSum is the running checksum of a disk's chunks.
type dataSum struct {
	hash.Hash
	chunks uint64
}

func newDataSum() *dataSum { return &dataSum{Hash: sha256.New()} }

func (s *dataSum) addChunk(c *logv1.VolumeChunk) {
	var head [16]byte
	binary.BigEndian.PutUint64(head[:], c.Offset)
	binary.BigEndian.PutUint64(head[8:], uint64(len(c.Data)))
	s.Write(head[:])
	s.Write(c.Data)
	s.chunks++
}

func (s *dataSum) EndMessage() *logv1.VolumeData {
	return &logv1.VolumeData{Part: &logv1.VolumeData_End{End: &logv1.VolumeEnd{Chunks: s.chunks, Sha256: s.Sum(nil)}}}
}

// ErrDisk means that a disk cannot be read or written now.
var ErrDisk = errors.New("the disk can't be copied")

// SendFile sends a file's header and chunks. The caller sends the end message.
func SendFile(ctx context.Context, f *os.File, header *logv1.VolumeHeader, send func(*logv1.VolumeData) error) (*dataSum, error) {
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
func eachChunk(ctx context.Context, f *os.File, size int64, take func(*logv1.VolumeChunk) error) error {
	buf := make([]byte, MostChunk)
	for at := int64(0); at < size; {
		data, err := unix.Seek(int(f.Fd()), at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return nil // only holes are left
		}
		if err == nil {
			at = data
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := f.ReadAt(buf[:min(MostChunk, size-at)], at)
		if err != nil && err != io.EOF {
			return err
		}
		if n == 0 {
			return io.ErrUnexpectedEOF
		}
		if !isAllZero(buf[:n]) {
			if err := take(&logv1.VolumeChunk{Offset: uint64(at), Data: append([]byte(nil), buf[:n]...)}); err != nil {
				return err
			}
		}
		at += int64(n)
	}
	return nil
}

// orderTimeout is how long an upload waits for the cluster's order for its volume.
const orderTimeout = 10 * time.Second

// uploadOrder returns the order for a volume whose content is to be uploaded, or nil.
func (s *Volumes) uploadOrder(uid string) *logv1.VolumeOrder {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	for _, o := range s.orders {
		if o.Uid == uid && o.Written && !o.Remove {
			return o
		}
	}
	return nil
}

// reserveVolume waits for the order for an uploaded volume. Until done is called, only the caller
// can create or open the volume.
func (s *Volumes) reserveVolume(ctx context.Context, uid string) (o *logv1.VolumeOrder, done func(), err error) {
	if err := CheckUID(uid); err != nil {
		return nil, nil, err
	}
	o = s.uploadOrder(uid)
	for end := time.Now().Add(orderTimeout); o == nil && ctx.Err() == nil && time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		o = s.uploadOrder(uid)
	}
	s.Mu.Lock()
	defer s.Mu.Unlock()
	switch {
	case o == nil:
		return nil, nil, fmt.Errorf("%w: this host does not expect it yet", ErrDisk)
	case s.HasVolume(uid), s.Busy[uid] != "":
		return nil, nil, fmt.Errorf("%w: it exists already, or is being written", ErrDisk)
	}
	s.Busy[uid] = "it is being written"
	return o, func() {
		s.Mu.Lock()
		defer s.Mu.Unlock()
		delete(s.Busy, uid)
		s.reportInventory(true)
	}, nil
}

// WriteVolume atomically creates a volume from the messages that next returns. The cluster's order
// for the volume must arrive within orderTimeout.
func (s *Volumes) WriteVolume(ctx context.Context, uid string, next func() (*logv1.VolumeData, error)) error {
	o, done, err := s.reserveVolume(ctx, uid)
	if err != nil {
		return err
	}
	defer done()
	first, err := next()
	if err != nil {
		return err
	}
	header := first.GetHeader()
	format := max(header.GetFormat(), logv1.VolumeFormat_VOLUME_FORMAT_RAW)
	switch {
	case header == nil:
		return fmt.Errorf("%w: the data have no header", ErrDisk)
	case header.SizeMib != o.SizeMib || format != o.Format:
		return fmt.Errorf("%w: the data are %v of %d MiB, and the volume should be %v of %d MiB", ErrDisk, format, header.SizeMib, o.Format, o.SizeMib)
	case header.Bytes > 1<<47, format == logv1.VolumeFormat_VOLUME_FORMAT_RAW && header.Bytes > header.SizeMib<<20:
		return fmt.Errorf("%w: %[3]d bytes are too many for a volume of %[2]d MiB", ErrDisk, header.SizeMib, header.Bytes)
	}
	if err := s.CheckSpace(int64(header.SizeMib) << 20); err != nil {
		return fmt.Errorf("%w: volume %s: %w", ErrDiskFull, o.Name, err)
	}
	return s.createVolume(o, func(f *os.File) error { return receiveVolume(f, header, next) })
}

// receiveVolume writes the incoming chunks to f, and verifies their checksum and the size of a qcow2
// image.
func receiveVolume(f *os.File, header *logv1.VolumeHeader, next func() (*logv1.VolumeData, error)) error {
	size := header.Bytes
	if header.Format != logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		size = header.SizeMib << 20
	}
	if err := receiveChunks(f, size, header.Bytes, next); err != nil {
		return err
	}
	if header.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		if n, err := qcow2.Qcow2Size(f); err != nil || uint64(n) != header.SizeMib<<20 {
			return fmt.Errorf("%w: the data are not a qcow2 image of %d MiB: %v", ErrDisk, header.SizeMib, err)
		}
	}
	return nil
}

// receiveChunks truncates f to size, writes the incoming chunks and verifies their checksum. No
// chunk may extend beyond the offset most.
func receiveChunks(f *os.File, size, most uint64, next func() (*logv1.VolumeData, error)) error {
	if err := f.Truncate(int64(size)); err != nil {
		return err
	}
	sum, at := newDataSum(), uint64(0)
	for {
		part, err := next()
		if errors.Is(err, io.EOF) {
			err = fmt.Errorf("%w: the data end too early", ErrDisk)
		}
		if err != nil {
			return err
		}
		switch p := part.GetPart().(type) {
		case *logv1.VolumeData_Chunk:
			c := p.Chunk
			n := uint64(len(c.Data))
			if c.Offset < at || n == 0 || n > MostChunk || c.Offset > most || c.Offset+n > most {
				return fmt.Errorf("%w: %d bytes at %d are out of range or out of order", ErrDisk, n, c.Offset)
			}
			sum.addChunk(c)
			at = c.Offset + n
			if _, err := f.WriteAt(c.Data, int64(c.Offset)); err != nil {
				return err
			}
		case *logv1.VolumeData_End:
			if p.End.Chunks != sum.chunks || string(p.End.Sha256) != string(sum.Sum(nil)) {
				return fmt.Errorf("%w: the checksum does not match the data", ErrDisk)
			}
			return nil
		default:
			return fmt.Errorf("%w: unknown kind of message", ErrDisk)
		}
	}
}

// CheckReadable returns the format of a complete volume, and the VMs that may write to it.
func (s *Volumes) CheckReadable(uid string) (format logv1.VolumeFormat, writers []string, err error) {
	if err := CheckUID(uid); err != nil {
		return 0, nil, err
	}
	s.Mu.Lock()
	defer s.Mu.Unlock()
	is, err := s.inspectVolume(uid)
	for by, writes := range s.open[uid] {
		if writes {
			writers = append(writers, by)
		}
	}
	why := s.Busy[uid]
	if is.GetArriving() {
		why = "it is being copied to this host"
	}
	if err != nil || why != "" {
		return 0, nil, fmt.Errorf("%w: %s: %w", ErrDisk, why, err)
	}
	return max(is.Format, logv1.VolumeFormat_VOLUME_FORMAT_RAW), writers, nil
}
