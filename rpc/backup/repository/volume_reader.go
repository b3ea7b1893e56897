package repository

import (
	"archive/tar"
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
	next      func() (*logv1.VolumeData, bool)
	stop      func()
	err       error
	readBytes atomic.Uint64
}

// OpenVolume returns a reader, which the caller must close. It writes nothing to the repository, and stages nothing.
func (r *Repository) OpenVolume(ctx context.Context, volume *logv1.SavedVolume) *VolumeReader {
	reader := &VolumeReader{}
	reader.next, reader.stop = iter.Pull(func(yield func(*logv1.VolumeData) bool) {
		reader.err = r.sendVolume(ctx, volume, &reader.readBytes, func(part *logv1.VolumeData) error {
			if !yield(part) {
				return io.ErrClosedPipe
			}
			return nil
		})
	})
	return reader
}

// Next returns the header of a raw disk, its chunks, its end, and then io.EOF. The end comes only if all pieces
// match the manifest.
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
func (v *VolumeReader) Progress() uint64 { return v.readBytes.Load() }

// Close ends restic. It must not be called during Next.
func (v *VolumeReader) Close() { v.stop() }

func (r *Repository) sendVolume(ctx context.Context, volume *logv1.SavedVolume, readBytes *atomic.Uint64, send func(*logv1.VolumeData) error) error {
	if volume.Bytes == 0 || volume.Bytes > maxVolumeBytes {
		return restic.Damagedf("the backup has a volume of %d bytes", volume.Bytes)
	}

	archive := r.restic.Dump(ctx, volume.Snapshot, "/"+piecesDir)
	defer archive.Close()

	disk := &archivedDisk{
		volume:    volume,
		files:     tar.NewReader(archive),
		index:     Index{snapshot: volume.Snapshot, bytes: volume.Bytes},
		data:      make([]byte, 0, PieceBytes),
		readBytes: readBytes,
	}
	return storage.SendRaw(ctx, disk, int64(volume.Bytes), send)
}

// archivedDisk is a [storage.RawDisk] that reads a tar archive of pieces.
type archivedDisk struct {
	volume *logv1.SavedVolume
	files  *tar.Reader
	// index has the pieces so far. The last one has the content data, and begins at offset.
	index     Index
	data      []byte
	offset    int64
	readBytes *atomic.Uint64
}

func (d *archivedDisk) SkipHole(offset int64) (int64, error) {
	for offset >= d.offset+int64(len(d.data)) {
		if err := d.readEntry(); err != nil {
			return 0, err
		}
	}
	return max(offset, d.offset), nil
}

// ReadAt reads from the piece that SkipHole has found.
func (d *archivedDisk) ReadAt(buf []byte, offset int64) (int, error) {
	return bytes.NewReader(d.data).ReadAt(buf, offset-d.offset)
}

func (d *archivedDisk) readEntry() error {
	entry, err := d.files.Next()
	if err == io.EOF {
		return restic.Damagedf("the snapshot %.8s lacks the last piece", d.volume.Snapshot)
	}
	if err != nil {
		return err
	}
	if entry.Typeflag == tar.TypeDir {
		return nil
	}

	named, err := d.index.addFile(entry.Name)
	if err != nil {
		return err
	}
	d.offset = int64(named.number * PieceBytes)
	d.data = d.data[:min(entry.Size, PieceBytes)]
	if _, err := io.ReadFull(d.files, d.data); err != nil {
		return err
	}
	if newPiece(named.number, d.data) != named {
		return restic.Damagedf("piece %d of the snapshot %.8s does not match its hash", named.number, d.volume.Snapshot)
	}
	d.readBytes.Add(named.length)

	// A missing piece looks like zeros, so only the whole index shows it.
	if d.index.hasLastPiece() {
		return d.index.verify(d.volume)
	}
	return nil
}
