package repository

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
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
	// underWay is closed when a quarter has arrived, or with ended. err is valid once ended is closed.
	underWay, ended chan struct{}
	err             error
}

// batches fetches the pieces of a volume ahead of their reader.
type batches struct {
	repository *Repository
	volume     *logv1.SavedVolume
	// size is the most pieces that a batch has.
	size uint64
	// dir has the directories of all batches.
	dir          string
	fetchedBytes *atomic.Uint64

	// current is the batch that the reader uses. The next one waits in queue, and the one after it waits to get there.
	current *batch
	queue   chan *batch

	cancel  context.CancelFunc
	workers sync.WaitGroup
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
	dir, err := r.newFetchDir()
	if err != nil {
		return nil, nil, err
	}

	ctx, cancel := context.WithCancel(ctx)
	b := &batches{
		repository:   r,
		volume:       volume,
		size:         r.batchPieces(free),
		dir:          dir,
		fetchedBytes: fetchedBytes,
		queue:        make(chan *batch, batchesOnDisk-2),
		cancel:       cancel,
	}

	// Only the index shows where a sparse volume has its pieces. The first batch does not wait for it.
	isOneBatch := volume.DataBytes <= b.size*PieceBytes
	if isOneBatch {
		b.current = b.begin(ctx, 0, maxVolumeBytes/PieceBytes)
	} else {
		b.current = b.begin(ctx, 0, b.size)
	}

	var index *Index
	if isOneBatch && volume.DataBytes <= smallVolumeBytes {
		index, err = b.current.awaitIndex(volume)
	} else {
		index, err = r.ReadIndex(ctx, volume)
	}
	if err != nil {
		b.close()
		return nil, nil, err
	}

	first := b.current
	b.workers.Go(func() { b.beginRest(ctx, first, index.pieces) })
	return b, index, nil
}

// beginRest begins the batches after the first, as fast as the reader removes earlier ones.
func (b *batches) beginRest(ctx context.Context, previous *batch, pieces []piece) {
	defer close(b.queue)

	position := slices.IndexFunc(pieces, func(p piece) bool { return p.number >= previous.end })
	if position < 0 {
		return
	}
	for part := range slices.Chunk(pieces[position:], int(b.size)) {
		// Batches that began together would end together, and leave the line idle.
		<-previous.underWay
		previous = b.begin(ctx, part[0].number, part[len(part)-1].number+1)

		select {
		case <-ctx.Done():
			return
		case b.queue <- previous:
		}
	}
}

// begin starts to fetch the pieces from first until before end.
func (b *batches) begin(ctx context.Context, first, end uint64) *batch {
	next := &batch{dir: filepath.Join(b.dir, fmt.Sprint(first)), end: end, underWay: make(chan struct{}), ended: make(chan struct{})}
	maxBytes := min(b.size*PieceBytes, b.volume.DataBytes)

	b.workers.Go(func() {
		setUnderWay := sync.OnceFunc(func() { close(next.underWay) })
		defer setUnderWay()
		defer close(next.ended)

		var counted uint64
		next.err = b.repository.fetch(ctx, b.volume.Snapshot, next.dir, patternsOf(first, end), maxBytes, func(arrived uint64) {
			b.fetchedBytes.Add(max(arrived, counted) - counted)
			counted = max(arrived, counted)
			if arrived >= maxBytes/4 {
				setUnderWay()
			}
		})
	})
	return next
}

// awaitIndex waits for a batch that has a whole volume, and returns the verified index of its files.
func (b *batch) awaitIndex(volume *logv1.SavedVolume) (*Index, error) {
	<-b.ended
	if b.err != nil {
		return nil, b.err
	}

	// The order of the names is that of the numbers.
	index := &Index{snapshot: volume.Snapshot, bytes: volume.Bytes}
	err := filepath.WalkDir(b.dir, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			_, err = index.addFile(entry.Name())
		}
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // restic creates no directory for a snapshot without pieces
		return nil, err
	}
	return index, index.verify(volume)
}

// read waits for a piece of the index, and fills data, which has its length. The numbers must ascend.
func (b *batches) read(ctx context.Context, p piece, data []byte) error {
	for p.number >= b.current.end {
		<-b.current.ended
		if err := os.RemoveAll(b.current.dir); err != nil {
			return err
		}

		next, isOpen := <-b.queue
		if !isOpen { // each piece has a batch, unless ctx has ended
			return context.Cause(ctx)
		}
		b.current = next
	}

	for hasEnded := false; ; {
		err := readFull(filepath.Join(b.current.dir, p.path()), data)
		isIncomplete := errors.Is(err, fs.ErrNotExist) || errors.Is(err, io.EOF)
		switch {
		case err == nil && newPiece(p.number, data) == p:
			return nil
		case err != nil && !isIncomplete:
			return err
		case hasEnded && b.current.err != nil:
			return b.current.err
		case hasEnded:
			return restic.Damagedf("piece %d of the snapshot %.8s does not match its hash", p.number, b.volume.Snapshot)
		}

		select {
		case <-b.current.ended:
			hasEnded = true
		case <-time.After(piecePollInterval):
		}
	}
}

// readFull fills data from the beginning of a file. The error is io.EOF if the file is shorter.
func readFull(path string, data []byte) error {
	file, err := os.Open(path)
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
	b.workers.Wait()
	_ = os.RemoveAll(b.dir) // the repository's Close tries again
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
