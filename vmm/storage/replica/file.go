package replica

import (
	"bytes"
	"crypto/sha256"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// File is one copy of a volume, with its label. Callers pass only ranges within its size.
type File interface {
	// Size returns the present size, which anybody may have changed.
	Size() (uint64, error)
	// Read returns the bytes of a range, or nil for a range that is known to have only zeros.
	Read(offset, length uint64) ([]byte, error)
	// HoleLength returns how many bytes from offset on are known to be zeros without a read. 0 is always a valid result.
	HoleLength(offset uint64) uint64
	// Write stores data at offset, or length zeros if data is nil. The result need not be durable.
	Write(offset, length uint64, data []byte) error
	// SaveBeforeImage durably keeps a version of a range that is about to be overwritten, outside of the file. Data are as in Write.
	SaveBeforeImage(offset, length uint64, data []byte) error
	// DropCache makes the next Read of a range come from the disk, except for writes that are not durable yet.
	DropCache(offset, length uint64)
	// StoreLabel replaces the label atomically and durably. After an error, either label may be stored.
	StoreLabel(*logv1.CopyLabel) error
}

// checkSize returns ErrShrunk if a file is smaller than its label says. A write would fill the gap with zeros, and a
// read would take it for a hole.
func checkSize(f File, label *logv1.CopyLabel) error {
	size, err := f.Size()
	if err != nil {
		return err
	}
	if size < label.GetSizeBytes() {
		return ErrShrunk
	}
	return nil
}

func isZero(data []byte) bool {
	return !slices.ContainsFunc(data, func(b byte) bool { return b != 0 })
}

// isSameData compares two versions of a range. Nil stands for zeros.
func isSameData(a, b []byte) bool {
	if a == nil || b == nil {
		return isZero(a) && isZero(b)
	}
	return bytes.Equal(a, b)
}

// part returns a range of data, which may be nil for zeros.
func part(data []byte, offset, length uint64) []byte {
	if data == nil {
		return nil
	}
	return data[offset : offset+length]
}

// hashChunks returns the SHA-256 of each chunk of a range with some data. The hash of a chunk of zeros is zero.
func hashChunks(data []byte, length, chunk uint64) []byte {
	hashes := make([]byte, divideUp(length, chunk)*sha256.Size)
	for at := uint64(0); at < uint64(len(data)); at += chunk {
		piece := data[at:min(at+chunk, length)]
		if !isZero(piece) {
			sum := sha256.Sum256(piece)
			copy(hashAt(hashes, at/chunk), sum[:])
		}
	}
	return hashes
}

// hashAt returns the hash of chunk i in a result of hashChunks.
func hashAt(hashes []byte, i uint64) []byte {
	return hashes[i*sha256.Size : (i+1)*sha256.Size]
}

// divideUp returns the number of units that cover a length.
func divideUp(length, unit uint64) uint64 { return (length + unit - 1) / unit }

// saveLoser saves the present version of a range, unless it is the same as the next one. Blocks that can't be read have
// no version to lose.
func saveLoser(f File, offset, length uint64, next []byte, block uint64) error {
	old, err := f.Read(offset, length)
	if err == nil {
		if isSameData(old, next) {
			return nil
		}
		return f.SaveBeforeImage(offset, length, old)
	}

	// The range has an unreadable block. The others are saved one by one.
	if length <= block {
		return nil
	}
	for at := uint64(0); at < length; at += block {
		blockLength := min(block, length-at)
		if err := saveLoser(f, offset+at, blockLength, part(next, at, blockLength), block); err != nil {
			return err
		}
	}
	return nil
}
