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
	qcow2Cluster = 64 << 10
	qcow2Magic   = 0x514649fb
	qcow2L1      = 3 // first cluster of the L1 table
	qcow2L1Count = 16
	qcow2L1Entry = qcow2Cluster / 8 * qcow2Cluster // bytes of the disk per L1 entry
	qcow2MaxSize = qcow2L1Count * qcow2Cluster / 8 * qcow2L1Entry
	qcow2Header  = 104
)

// MakeQcow2 writes an empty image into an empty file.
func MakeQcow2(f *os.File, size int64) error {
	if size <= 0 || size%512 != 0 || size > qcow2MaxSize {
		return fmt.Errorf("%d bytes is not a valid size of a qcow2 image", size)
	}
	h := make([]byte, qcow2Header)
	be := binary.BigEndian
	be.PutUint32(h[0:], qcow2Magic)
	be.PutUint32(h[4:], 3)   // version
	be.PutUint32(h[20:], 16) // cluster bits
	be.PutUint64(h[24:], uint64(size))
	be.PutUint32(h[36:], qcow2L1Count*qcow2Cluster/8)
	be.PutUint64(h[40:], qcow2L1*qcow2Cluster)
	be.PutUint64(h[48:], 1*qcow2Cluster) // refcount table
	be.PutUint32(h[56:], 1)              // clusters of the refcount table
	be.PutUint32(h[96:], 4)              // refcounts of 16 bits
	be.PutUint32(h[100:], qcow2Header)
	table := make([]byte, 8)
	be.PutUint64(table, 2*qcow2Cluster)
	const used = qcow2L1 + qcow2L1Count
	counts := make([]byte, 2*used)
	for i := range used {
		be.PutUint16(counts[2*i:], 1)
	}
	for at, b := range map[int64][]byte{0: h, qcow2Cluster: table, 2 * qcow2Cluster: counts} {
		if _, err := f.WriteAt(b, at); err != nil {
			return err
		}
	}
	return f.Truncate(used * qcow2Cluster)
}

// Qcow2Size returns the virtual size of an image, or an error if the image cannot be used as a
// volume.
func Qcow2Size(f io.ReaderAt) (size int64, err error) {
	h := make([]byte, qcow2Header)
	if _, err := f.ReadAt(h, 0); err != nil {
		return 0, fmt.Errorf("read the header of a qcow2 image: %w", err)
	}
	be := binary.BigEndian
	size = int64(be.Uint64(h[24:]))
	switch {
	case be.Uint32(h) != qcow2Magic || be.Uint32(h[4:]) != 3:
		return 0, errors.New("it is not a qcow2 image of version 3")
	case be.Uint64(h[8:]) != 0:
		return 0, errors.New("the qcow2 image has a backing file")
	case be.Uint32(h[32:]) != 0:
		return 0, errors.New("the qcow2 image is encrypted")
	case be.Uint64(h[72:])&4 != 0:
		return 0, errors.New("the data of the qcow2 image are in another file")
	case size <= 0 || size > qcow2MaxSize:
		return 0, fmt.Errorf("the qcow2 image has an invalid size of %d bytes", size)
	}
	return size, nil
}

// GrowQcow2 raises the virtual size of an image that is not in use. The image never shrinks.
func GrowQcow2(f *os.File, size int64) error {
	was, err := Qcow2Size(f)
	if err != nil || was >= size {
		return err
	}
	h := make([]byte, qcow2Header)
	if _, err := f.ReadAt(h, 0); err != nil {
		return err
	}
	be := binary.BigEndian
	entry := int64(1) << (2*be.Uint32(h[20:]) - 3) // bytes of the disk per L1 entry
	switch {
	case be.Uint32(h[60:]) != 0:
		return errors.New("the qcow2 image has internal snapshots, so it can't grow")
	case (size+entry-1)/entry > int64(be.Uint32(h[36:])):
		return errors.New("its L1 table is too small for this size: the image was not created by Blixard")
	}
	b := make([]byte, 8)
	be.PutUint64(b, uint64(size))
	_, err = f.WriteAt(b, 24)
	return err
}
