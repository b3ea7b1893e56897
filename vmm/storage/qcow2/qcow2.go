// Package qcow2 creates and grows empty qcow2 disk images (version 3, clusters of 64 KiB).
package qcow2

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
)

// The clusters of a new image:
//
//	0            header
//	1            refcount table: one cluster, for files of up to 16 TiB
//	2            the first refcount block, which marks these clusters as used
//	3 ... 18     L1 table, for 64 TiB, the maximum size of a volume
//
// The L1 table has its full size from the beginning. So growing an image changes only one number in
// the first sector, which is atomic.
const (
	clusterSize  = 64 << 10
	magic        = 0x514649fb
	l1Offset     = 3 // first cluster of the L1 table
	l1Count      = 16
	l1EntryBytes = clusterSize / 8 * clusterSize // bytes of the disk per L1 entry
	maxSize      = l1Count * clusterSize / 8 * l1EntryBytes
	headerSize   = 104
)

// Create writes an empty image into an empty file.
func Create(f *os.File, size int64) error {
	if size <= 0 || size%512 != 0 || size > maxSize {
		return fmt.Errorf("%d bytes is not a valid size of a qcow2 image", size)
	}
	h := make([]byte, headerSize)
	be := binary.BigEndian
	be.PutUint32(h[0:], magic)
	be.PutUint32(h[4:], 3)   // version
	be.PutUint32(h[20:], 16) // cluster bits
	be.PutUint64(h[24:], uint64(size))
	be.PutUint32(h[36:], l1Count*clusterSize/8)
	be.PutUint64(h[40:], l1Offset*clusterSize)
	be.PutUint64(h[48:], 1*clusterSize) // refcount table
	be.PutUint32(h[56:], 1)             // clusters of the refcount table
	be.PutUint32(h[96:], 4)             // refcounts of 16 bits
	be.PutUint32(h[100:], headerSize)
	table := make([]byte, 8)
	be.PutUint64(table, 2*clusterSize)
	const used = l1Offset + l1Count
	counts := make([]byte, 2*used)
	for i := range used {
		be.PutUint16(counts[2*i:], 1)
	}
	for at, b := range map[int64][]byte{0: h, clusterSize: table, 2 * clusterSize: counts} {
		if _, err := f.WriteAt(b, at); err != nil {
			return err
		}
	}
	return f.Truncate(used * clusterSize)
}

// Size returns the virtual size of an image, or an error if the image cannot be used as a
// volume.
func Size(f io.ReaderAt) (size int64, err error) {
	h := make([]byte, headerSize)
	if _, err := f.ReadAt(h, 0); err != nil {
		return 0, fmt.Errorf("read the header of a qcow2 image: %w", err)
	}
	be := binary.BigEndian
	size = int64(be.Uint64(h[24:]))
	switch {
	case be.Uint32(h) != magic || be.Uint32(h[4:]) != 3:
		return 0, errors.New("the file is not a qcow2 image of version 3")
	case be.Uint64(h[8:]) != 0:
		return 0, errors.New("the qcow2 image has a backing file")
	case be.Uint32(h[32:]) != 0:
		return 0, errors.New("the qcow2 image is encrypted")
	case be.Uint64(h[72:])&4 != 0:
		return 0, errors.New("the data of the qcow2 image are in another file")
	case size <= 0 || size > maxSize:
		return 0, fmt.Errorf("the qcow2 image has an invalid size of %d bytes", size)
	}
	return size, nil
}

// Grow raises the virtual size of an image that is not in use. The image never shrinks.
func Grow(f *os.File, size int64) error {
	was, err := Size(f)
	if err != nil || was >= size {
		return err
	}
	h := make([]byte, headerSize)
	if _, err := f.ReadAt(h, 0); err != nil {
		return err
	}
	be := binary.BigEndian
	entry := int64(1) << (2*be.Uint32(h[20:]) - 3) // bytes of the disk per L1 entry
	switch {
	case be.Uint32(h[60:]) != 0:
		return errors.New("the qcow2 image has internal snapshots, so it can't grow")
	case (size+entry-1)/entry > int64(be.Uint32(h[36:])):
		return errors.New("the L1 table is too small for this size: the image was not created by Blixard")
	}
	b := make([]byte, 8)
	be.PutUint64(b, uint64(size))
	_, err = f.WriteAt(b, 24)
	return err
}
