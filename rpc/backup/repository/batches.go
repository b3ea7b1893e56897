package repository

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// A volume is fetched in batches of neighbouring pieces, and each batch is one run of restic. The index has the name and
// the hash of each piece, so the reader takes a piece as soon as its file is complete, and does not wait for the batch.
//
// A run begins with a second or more for the password and restic's own index. So the next one starts early.
const (
	batchesOnDisk = 3
	// piecePollInterval is the time between two looks for a piece that has not arrived.
	piecePollInterval = 20 * time.Millisecond
	// smallVolumeBytes is the amount of data for which a further run, to read the index, would take longer than it saves.
	smallVolumeBytes = 128 << 20
)

// batch is a part of a volume's pieces in a temporary directory.
type batch struct {
	dir string
	// end is the number after its last piece.
	end uint64
	// isUnderWay is set when a quarter has arrived, or restic has ended.
	isUnderWay atomic.Bool
	// err is valid once ended is closed.
	ended chan struct{}
	err   error
}

// batches fetches the pieces of a volume ahead of their reader.
type batches struct {
	parts  Parts
	volume *logv1.SavedVolume
	// size is the most pieces that a batch has.
	size uint64
	// dir has the directories of all batches.
	dir          string
	fetchedBytes *atomic.Uint64

	// open has the batches on the disk. The reader uses the first one.
	open []*batch
	// waiting has the pieces that are in no batch yet.
	waiting []piece

	// fetch copies the files that match some patterns, until cancel is called.
	fetch  func(dir string, patterns []string, maxBytes uint64, progress func(uint64)) error
	cancel context.CancelFunc
}

// batchPieces returns the size of a batch on a disk with some free bytes. The log, the VMs and the restored volume may use the same disk.
func batchPieces(freeBytes uint64) uint64 {
	const share = 8
	return min(max(freeBytes/share/batchesOnDisk, 8<<20), 1<<30) / PieceBytes
}

// startBatches begins to fetch a volume, and returns its verified index. What arrives is added to fetchedBytes. Unless
// there is an error, the caller must close the batches.
func (r *Repository) startBatches(ctx context.Context, volume *logv1.SavedVolume, fetchedBytes *atomic.Uint64) (*batches, *Index, error) {
	free, err := r.freeBytes()
	if err != nil {
		return nil, nil, err
	}
	dir, err := r.newTempDir("fetch")
	if err != nil {
		return nil, nil, err
	}

	fetching, cancel := context.WithCancel(ctx)
	b := &batches{
		parts:        r.parts,
		volume:       volume,
		size:         min(batchPieces(free), r.parts.MaxPieces),
		dir:          dir,
		fetchedBytes: fetchedBytes,
		cancel:       cancel,
		fetch: func(dir string, patterns []string, maxBytes uint64, progress func(uint64)) error {
			return r.fetch(fetching, volume.Snapshot, dir, patterns, maxBytes, progress)
		},
	}

	// Only the index shows where a sparse volume has its pieces. The first batch does not wait for it.
	isOneBatch := volume.DataBytes <= b.size*r.parts.PieceBytes
	if isOneBatch {
		b.begin(0, maxVolumeBytes/PieceBytes)
	} else {
		b.begin(0, b.size)
	}

	var index *Index
	if isOneBatch && volume.DataBytes <= smallVolumeBytes {
		index, err = b.awaitIndex(r.newIndex(volume.Snapshot, volume.Bytes))
	} else {
		index, err = r.ReadIndex(ctx, volume)
	}
	if err != nil {
		b.close()
		return nil, nil, err
	}

	if position := slices.IndexFunc(index.pieces, func(p piece) bool { return p.number >= b.open[0].end }); position >= 0 {
		b.waiting = index.pieces[position:]
	}
	return b, index, nil
}

// beginNext begins another batch, if one is due. Batches that began together would end together, and leave the line idle.
func (b *batches) beginNext() {
	if len(b.waiting) == 0 || len(b.open) == batchesOnDisk {
		return
	}
	if len(b.open) > 0 && !b.open[len(b.open)-1].isUnderWay.Load() {
		return
	}

	part := b.waiting[:min(uint64(len(b.waiting)), b.size)]
	b.waiting = b.waiting[len(part):]
	b.begin(part[0].number, part[len(part)-1].number+1)
}

// begin starts to fetch the pieces from first until before end.
func (b *batches) begin(first, end uint64) {
	next := &batch{dir: filepath.Join(b.dir, fmt.Sprint(first)), end: end, ended: make(chan struct{})}
	b.open = append(b.open, next)
	maxBytes := min(b.size*b.parts.PieceBytes, b.volume.DataBytes)

	b.parts.Machine.Go(func() {
		defer close(next.ended)
		defer next.isUnderWay.Store(true)

		var counted uint64
		next.err = b.fetch(next.dir, patternsOf(first, end), maxBytes, func(arrived uint64) {
			b.fetchedBytes.Add(max(arrived, counted) - counted)
			counted = max(arrived, counted)
			if arrived >= maxBytes/4 {
				next.isUnderWay.Store(true)
			}
		})
	})
}

// awaitIndex waits for a first batch that has the whole volume. It fills an empty index with its files, and verifies that.
func (b *batches) awaitIndex(index *Index) (*Index, error) {
	only := b.open[0]
	<-only.ended
	if only.err != nil {
		return nil, only.err
	}

	// The order of the names is that of the numbers. restic creates no directory for a snapshot without pieces.
	var files []string
	err := vfs.Walk(b.parts.Machine, only.dir, func(path string, info vfs.Info) error {
		if !info.IsDir {
			files = append(files, filepath.Base(path))
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	for _, name := range files {
		if _, err := index.addFile(name); err != nil {
			return nil, err
		}
	}
	return index, index.verify(b.volume)
}

// read waits for a piece of the index, and fills data, which has its length. The numbers must ascend.
func (b *batches) read(p piece, data []byte) error {
	for p.number >= b.open[0].end {
		<-b.open[0].ended
		if err := b.parts.Machine.RemoveAll(b.open[0].dir); err != nil {
			return err
		}
		b.open = b.open[1:]
		b.beginNext()
	}

	current := b.open[0]
	for hasEnded := false; ; hasEnded = endsWithin(current.ended, piecePollInterval) {
		b.beginNext()

		err := readFull(b.parts.Machine, filepath.Join(current.dir, p.path()), data)
		isIncomplete := errors.Is(err, fs.ErrNotExist) || errors.Is(err, io.EOF)
		switch {
		case err == nil && newPiece(p.number, data) == p:
			return nil
		case err != nil && !isIncomplete:
			return err
		case hasEnded && current.err != nil:
			return current.err
		case hasEnded:
			return restic.Damagedf("piece %d of the snapshot %.8s does not match its hash", p.number, b.volume.Snapshot)
		}
	}
}

// readFull fills data from the beginning of a file. The error is io.EOF if the file is shorter.
func readFull(fsys vfs.FS, path string, data []byte) error {
	file, err := fsys.OpenRead(path)
	if err != nil {
		return err
	}
	defer file.Close()

	_, err = file.ReadAt(data, 0)
	return err
}

// close ends restic, and removes the remaining batches.
func (b *batches) close() {
	b.cancel()
	for _, remaining := range b.open {
		<-remaining.ended
	}
	_ = b.parts.Machine.RemoveAll(b.dir) // the repository's Close tries again
}

// patternsOf returns restic's patterns for the pieces from first until before end. Each pattern is the beginning of a
// number, so any range needs fewer than 200.
func patternsOf(first, end uint64) (patterns []string) {
	for first < end {
		digits := fmt.Sprintf("%09d", first)
		count := uint64(1)
		for first%(10*count) == 0 && first+10*count <= end {
			count *= 10
			digits = digits[:len(digits)-1]
		}

		if count >= piecesPerGroup {
			patterns = append(patterns, fmt.Sprintf("/%s/%s*", piecesDir, digits))
		} else {
			patterns = append(patterns, fmt.Sprintf("/%s/%06d/%s*", piecesDir, first/piecesPerGroup, digits))
		}
		first += count
	}
	return patterns
}
