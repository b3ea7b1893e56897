package repository

import (
	"bytes"
	"context"
	"io"
	"iter"
	"sync/atomic"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/storage"
)

// VolumeReader returns the content of a saved volume in the form that a host's WriteDisk takes.
type VolumeReader struct {
	volume *logv1.SavedVolume
	next   func() (*logv1.VolumeData, bool)
	stop   func()
	err    error
	// fetchedBytes is an estimate of what restic has written, and readBytes counts the pieces that were checked.
	fetchedBytes, readBytes atomic.Uint64
}

// OpenVolume returns a reader, which the caller must close. It writes nothing to the repository. Its temporary files
// use at most 3 GiB, and at most an eighth of the free space unless that is less than 24 MiB.
func (r *Repository) OpenVolume(ctx context.Context, volume *logv1.SavedVolume) *VolumeReader {
	reader := &VolumeReader{volume: volume}
	reader.next, reader.stop = iter.Pull(func(yield func(*logv1.VolumeData) bool) {
		reader.err = r.sendVolume(ctx, reader, func(part *logv1.VolumeData) error {
			if !yield(part) {
				return io.ErrClosedPipe
			}
			return nil
		})
	})
	return reader
}

// Next returns the header of a raw disk, its chunks, its end, and then io.EOF. The end comes only if all pieces
// match the manifest. On a slow line, a call may wait for minutes.
func (v *VolumeReader) Next() (*logv1.VolumeData, error) {
	if part, ok := v.next(); ok {
		return part, nil
	}
	if v.err != nil {
		return nil, v.err
	}
	return nil, io.EOF
}

// Progress returns how many of SavedVolume.data_bytes were read. Any goroutine may call it.
func (v *VolumeReader) Progress() uint64 {
	return min(max(v.fetchedBytes.Load(), v.readBytes.Load()), v.volume.DataBytes)
}

// Close ends restic. It must not be called during Next.
func (v *VolumeReader) Close() { v.stop() }

func (r *Repository) sendVolume(ctx context.Context, reader *VolumeReader, send func(*logv1.VolumeData) error) error {
	volume := reader.volume
	if volume.Bytes == 0 || volume.Bytes > maxVolumeBytes {
		return restic.Damagedf("the backup has a volume of %d bytes", volume.Bytes)
	}

	batches, index, err := r.startBatches(ctx, volume, &reader.fetchedBytes)
	if err != nil {
		return err
	}
	defer batches.close()
	if !index.hasLastPiece() {
		return restic.Damagedf("the snapshot %.8s lacks the last piece", volume.Snapshot)
	}

	disk := &fetchedDisk{ahead: index.pieces, pieceBytes: index.pieceBytes, data: make([]byte, 0, index.pieceBytes), read: func(p piece, data []byte) error {
		if err := batches.read(p, data); err != nil {
			return err
		}
		reader.readBytes.Add(p.length)
		return nil
	}}
	return storage.SendRaw(ctx, disk, int64(volume.Bytes), send)
}

// fetchedDisk is a [storage.RawDisk] that reads the pieces of a complete index.
type fetchedDisk struct {
	read       func(p piece, data []byte) error
	pieceBytes uint64
	// data is the content of the last piece that was read, and begins at offset. ahead has the pieces after it.
	data   []byte
	offset int64
	ahead  []piece
}

func (d *fetchedDisk) SkipHole(offset int64) (int64, error) {
	for offset >= d.offset+int64(len(d.data)) {
		next := d.ahead[0]
		d.ahead = d.ahead[1:]
		d.offset = int64(next.number * d.pieceBytes)
		d.data = d.data[:next.length]
		if err := d.read(next, d.data); err != nil {
			return 0, err
		}
	}
	return max(offset, d.offset), nil
}

// ReadAt reads from the piece that SkipHole has found.
func (d *fetchedDisk) ReadAt(buf []byte, offset int64) (int, error) {
	return bytes.NewReader(d.data).ReadAt(buf, offset-d.offset)
}
