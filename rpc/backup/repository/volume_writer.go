package repository

import (
	"context"
	"fmt"
	"slices"
)

// Content describes the data that a [VolumeWriter] gets.
type Content struct {
	// Name is the name of the volume, for people who list restic's snapshots.
	Name string
	// Bytes is the size, from 1 byte to 64 TiB.
	Bytes uint64
	// Parent is an earlier content, or nil. restic does not get the pieces that are the same in it.
	Parent *Index
	// IsUnchanged reports whether a piece that is not written is the same as in Parent, which must have the same size.
	// Otherwise, or if IsUnchanged is nil, such a piece is all zeros.
	IsUnchanged func(number uint64) bool
}

// VolumeWriter stores the content of one volume. After an error, only Close may be called.
type VolumeWriter struct {
	content Content
	staging *staging
	// index has the pieces up to the last one that was written, and ahead has the parent's pieces after it.
	index *Index
	ahead []piece
}

// WriteVolume begins to store a volume. The caller must close the writer.
func (r *Repository) WriteVolume(content Content) (*VolumeWriter, error) {
	if content.Bytes == 0 || content.Bytes > maxVolumeBytes {
		return nil, fmt.Errorf("a volume can't have %d bytes", content.Bytes)
	}
	if content.Parent == nil {
		content.Parent = r.newIndex("", 0)
	}
	if content.IsUnchanged != nil && content.Parent.bytes != content.Bytes {
		return nil, fmt.Errorf("the host has sent only changes, but no earlier backup has its %d bytes", content.Bytes)
	}

	staging, err := r.newStaging(content.Parent.snapshot)
	if err != nil {
		return nil, err
	}
	return &VolumeWriter{content: content, staging: staging, index: r.newIndex("", content.Bytes), ahead: content.Parent.pieces}, nil
}

// Write adds a whole piece. Numbers must ascend. When the staging directory is full, Write waits for its upload.
func (w *VolumeWriter) Write(ctx context.Context, number uint64, data []byte) error {
	if err := w.add(number, data); err != nil {
		return err
	}
	if !w.staging.isFull() {
		return nil
	}

	// The pieces ahead must be in this snapshot too, because the next round can skip only what its parent has.
	return w.staging.store(ctx, slices.Concat(w.index.pieces, w.ahead), partialTag)
}

func (w *VolumeWriter) add(number uint64, data []byte) error {
	if !w.index.mayFollow(number) || uint64(len(data)) != w.index.lengthOf(number) {
		return fmt.Errorf("piece %d with %d bytes is out of order, or does not fit the volume", number, len(data))
	}
	if err := w.skipTo(number); err != nil {
		return err
	}

	written := newPiece(number, data)
	w.index.pieces = append(w.index.pieces, written)
	if len(w.ahead) > 0 && w.ahead[0].number == number {
		old := w.takeAhead()
		if old == written {
			return nil
		}
		if err := w.staging.drop(old); err != nil {
			return err
		}
	}
	return w.staging.add(written, data)
}

func (w *VolumeWriter) takeAhead() piece {
	first := w.ahead[0]
	w.ahead = w.ahead[1:]
	return first
}

// skipTo keeps or drops the parent's pieces before a number, which were not written.
func (w *VolumeWriter) skipTo(number uint64) error {
	for len(w.ahead) > 0 && w.ahead[0].number < number {
		old := w.takeAhead()
		if w.isUnchanged(old.number) {
			w.index.pieces = append(w.index.pieces, old)
		} else if err := w.staging.drop(old); err != nil {
			return err
		}
	}
	return nil
}

func (w *VolumeWriter) isUnchanged(number uint64) bool {
	return w.content.IsUnchanged != nil && w.content.IsUnchanged(number)
}

// Finish stores the remaining pieces, and returns the index and the bytes that were new to the repository. The data
// belong to no backup until a manifest names them.
func (w *VolumeWriter) Finish(ctx context.Context) (index *Index, addedBytes uint64, err error) {
	last := w.index.count() - 1
	if !w.index.hasLastPiece() && !w.isUnchanged(last) {
		if err := w.add(last, make([]byte, w.index.lengthOf(last))); err != nil {
			return nil, 0, err
		}
	}
	parent := w.content.Parent
	if err := w.skipTo(parent.count()); err != nil {
		return nil, 0, err
	}
	if slices.Equal(w.index.pieces, parent.pieces) {
		return parent, 0, nil
	}

	if err := w.staging.store(ctx, w.index.pieces, volumeTag, asTag(w.content.Name)); err != nil {
		return nil, 0, err
	}
	w.index.snapshot, err = w.staging.restic.FullID(ctx, w.staging.parent)
	if err != nil {
		return nil, 0, err
	}
	return w.index, w.staging.addedBytes, nil
}

// Close removes the staged files.
func (w *VolumeWriter) Close() error { return w.staging.machine.RemoveAll(w.staging.dir) }
