package repository

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
)

const (
	// PieceBytes is the size of each piece of a volume, except the last one.
	PieceBytes = hostv1.PieceBytes
	// maxVolumeBytes is the limit of VolumeSpec. The numbers of its pieces have 9 digits.
	maxVolumeBytes = 64 << 40

	piecesDir = "pieces"
	// piecesPerGroup limits the size of a directory, which restic keeps in memory as a whole.
	piecesPerGroup = 1000
)

// piece identifies the data at one place of a volume.
type piece struct {
	number uint64
	length uint64
	sha256 [sha256.Size]byte
}

func newPiece(number uint64, data []byte) piece {
	return piece{number: number, length: uint64(len(data)), sha256: sha256.Sum256(data)}
}

// path returns the name of the piece's file. Other data have another name, so restic can't mistake them for unchanged.
func (p piece) path() string {
	return fmt.Sprintf("%s/%06d/%09d-%x", piecesDir, p.number/piecesPerGroup, p.number, p.sha256)
}

// Index lists the stored pieces of a volume. It uses 96 KiB of memory for each GiB of data.
type Index struct {
	// snapshot has the pieces, once the index is complete.
	snapshot          string
	bytes, pieceBytes uint64
	// pieces ascend by their number.
	pieces []piece
}

func (r *Repository) newIndex(snapshot string, bytes uint64) *Index {
	return &Index{snapshot: snapshot, bytes: bytes, pieceBytes: r.parts.PieceBytes}
}

// count returns the number of pieces, including those of zeros.
func (x *Index) count() uint64 { return (x.bytes + x.pieceBytes - 1) / x.pieceBytes }

// next returns the lowest number that may follow the listed pieces.
func (x *Index) next() uint64 {
	if len(x.pieces) == 0 {
		return 0
	}
	return x.pieces[len(x.pieces)-1].number + 1
}

func (x *Index) mayFollow(number uint64) bool { return number >= x.next() && number < x.count() }

func (x *Index) hasLastPiece() bool { return x.next() == x.count() }

func (x *Index) lengthOf(number uint64) uint64 { return min(x.pieceBytes, x.bytes-number*x.pieceBytes) }

func (x *Index) has(p piece) bool {
	i, found := slices.BinarySearchFunc(x.pieces, p, func(a, b piece) int { return cmp.Compare(a.number, b.number) })
	return found && x.pieces[i] == p
}

// Differences returns the numbers of the pieces that differ between two contents of the same size, ascending.
func (x *Index) Differences(other *Index) (numbers []uint64) {
	for _, p := range slices.Concat(x.pieces, other.pieces) {
		if !x.has(p) || !other.has(p) {
			numbers = append(numbers, p.number)
		}
	}
	slices.Sort(numbers)
	return slices.Compact(numbers)
}

// hash returns the SHA-256 of a line with the size, and a line with the path of each piece.
func (x *Index) hash() []byte {
	sum := sha256.New()
	fmt.Fprintln(sum, x.bytes)
	for _, p := range x.pieces {
		fmt.Fprintln(sum, p.path())
	}
	return sum.Sum(nil)
}

// Describe sets the fields of a volume that locate and verify its content.
func (x *Index) Describe(volume *logv1.SavedVolume) {
	volume.Snapshot = x.snapshot
	volume.Bytes = x.bytes
	volume.IndexSha256 = x.hash()
	volume.DataBytes = 0
	for _, p := range x.pieces {
		volume.DataBytes += p.length
	}
}

// addFile appends the piece that an untrusted path of a snapshot names.
func (x *Index) addFile(name string) (piece, error) {
	digits, hexSum, _ := strings.Cut(path.Base(name), "-")
	number, numberErr := strconv.ParseUint(digits, 10, 64)
	sum, sumErr := hex.DecodeString(hexSum)
	isPiece := numberErr == nil && sumErr == nil && len(sum) == sha256.Size
	if !isPiece || !x.mayFollow(number) {
		return piece{}, restic.Damagedf("the snapshot %.8s has the unexpected file %.120q", x.snapshot, name)
	}

	p := piece{number: number, length: x.lengthOf(number), sha256: [sha256.Size]byte(sum)}
	x.pieces = append(x.pieces, p)
	return p, nil
}

// verify returns an error unless the index is the one that a manifest describes.
func (x *Index) verify(volume *logv1.SavedVolume) error {
	if !bytes.Equal(x.hash(), volume.IndexSha256) {
		return restic.Damagedf("the snapshot %.8s does not have the pieces that the backup lists", x.snapshot)
	}
	return nil
}

// ReadIndex returns the index of a saved volume. It reads no piece.
func (r *Repository) ReadIndex(ctx context.Context, volume *logv1.SavedVolume) (*Index, error) {
	paths := r.parts.Restic.Paths(ctx, volume.Snapshot)
	defer paths.Close()

	index := r.newIndex(volume.Snapshot, volume.Bytes)
	lines := bufio.NewScanner(paths)
	for lines.Scan() {
		if isFile, _ := path.Match("/"+piecesDir+"/*/*", lines.Text()); !isFile {
			continue
		}
		if _, err := index.addFile(lines.Text()); err != nil {
			return nil, err
		}
	}
	if err := lines.Err(); err != nil {
		return nil, err
	}

	if err := index.verify(volume); err != nil {
		return nil, err
	}
	return index, nil
}
