// Package qcow2 creates, fills and grows qcow2 disk images (version 3, clusters of 64 KiB). The caller syncs the files.
//
// See https://www.qemu.org/docs/master/interop/qcow2.html.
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
	refcountTableCluster = 1
	refcountBlockCluster = 2
	l1Cluster            = 3
	l1Clusters           = 16
	usedClusters         = l1Cluster + l1Clusters

	clusterBits  = 16
	clusterSize  = 1 << clusterBits
	entryBytes   = 8 // in the L1, L2 and refcount tables
	l1Entries    = l1Clusters * clusterSize / entryBytes
	l1EntryBytes = clusterSize / entryBytes * clusterSize // bytes of the disk per L1 entry
	maxSize      = l1Entries * l1EntryBytes

	refcountOrder = 4 // a refcount has 1<<4 bits
	sectorSize    = 512
)

// The offsets of the fields in the header. Numbers are big-endian.
const (
	magicAt                = 0
	versionAt              = 4
	backingFileAt          = 8
	clusterBitsAt          = 20
	sizeAt                 = 24
	encryptionAt           = 32
	l1EntriesAt            = 36
	l1TableAt              = 40
	refcountTableAt        = 48
	refcountClustersAt     = 56
	snapshotsAt            = 60
	incompatibleFeaturesAt = 72
	refcountOrderAt        = 96
	headerSizeAt           = 100

	headerSize = 104
)

// Values in the header.
const (
	magic               = 0x514649fb
	version             = 3
	featureExternalData = 1 << 2
)

var be = binary.BigEndian

// Create writes an empty image into an empty file. size is that of the disk: a multiple of 512 bytes, up to 64 TiB.
func Create(f *os.File, size int64) error {
	if !isInRange(size) || size%sectorSize != 0 {
		return fmt.Errorf("%d bytes is not a valid size of a qcow2 image", size)
	}

	if _, err := f.WriteAt(newHeader(size), 0); err != nil {
		return fmt.Errorf("write the header of a qcow2 image: %w", err)
	}

	table := be.AppendUint64(nil, refcountBlockCluster*clusterSize)
	if _, err := f.WriteAt(table, refcountTableCluster*clusterSize); err != nil {
		return fmt.Errorf("write the refcount table of a qcow2 image: %w", err)
	}

	var refcounts []byte
	for range usedClusters {
		refcounts = be.AppendUint16(refcounts, 1)
	}
	if _, err := f.WriteAt(refcounts, refcountBlockCluster*clusterSize); err != nil {
		return fmt.Errorf("write the refcounts of a qcow2 image: %w", err)
	}

	// The L1 table is all zeros.
	if err := f.Truncate(usedClusters * clusterSize); err != nil {
		return fmt.Errorf("create the L1 table of a qcow2 image: %w", err)
	}
	return nil
}

func isInRange(size int64) bool { return size > 0 && size <= maxSize }

func newHeader(size int64) []byte {
	header := make([]byte, headerSize)
	be.PutUint32(header[magicAt:], magic)
	be.PutUint32(header[versionAt:], version)
	be.PutUint32(header[clusterBitsAt:], clusterBits)
	be.PutUint64(header[sizeAt:], uint64(size))
	be.PutUint32(header[l1EntriesAt:], l1Entries)
	be.PutUint64(header[l1TableAt:], l1Cluster*clusterSize)
	be.PutUint64(header[refcountTableAt:], refcountTableCluster*clusterSize)
	be.PutUint32(header[refcountClustersAt:], 1)
	be.PutUint32(header[refcountOrderAt:], refcountOrder)
	be.PutUint32(header[headerSizeAt:], headerSize)
	return header
}

// Size returns the virtual size of an image in bytes, or an error if the image cannot be used as a volume.
func Size(f io.ReaderAt) (size int64, err error) {
	header := make([]byte, headerSize)
	if _, err := f.ReadAt(header, 0); err != nil {
		return 0, fmt.Errorf("read the header of a qcow2 image: %w", err)
	}

	size = int64(be.Uint64(header[sizeAt:]))
	isVersion3 := be.Uint32(header[magicAt:]) == magic && be.Uint32(header[versionAt:]) == version
	incompatibleFeatures := be.Uint64(header[incompatibleFeaturesAt:])
	bits := be.Uint32(header[clusterBitsAt:])

	switch {
	case !isVersion3:
		return 0, errors.New("the file is not a qcow2 image of version 3")
	case be.Uint64(header[backingFileAt:]) != 0:
		return 0, errors.New("the qcow2 image has a backing file")
	case be.Uint32(header[encryptionAt:]) != 0:
		return 0, errors.New("the qcow2 image is encrypted")
	case incompatibleFeatures&featureExternalData != 0:
		return 0, errors.New("the data of the qcow2 image are in another file")
	case bits < 9 || bits > 21: // 512 bytes to 2 MiB, as in QEMU
		return 0, fmt.Errorf("the qcow2 image has an invalid cluster size of 2^%d bytes", bits)
	case !isInRange(size):
		return 0, fmt.Errorf("the qcow2 image has an invalid size of %d bytes", size)
	}
	return size, nil
}

// Grow raises the virtual size of an image that is not in use to size bytes. The image never shrinks.
func Grow(f *os.File, size int64) error {
	present, err := Size(f)
	if err != nil {
		return err
	}
	if present >= size {
		return nil
	}

	header := make([]byte, headerSize)
	if _, err := f.ReadAt(header, 0); err != nil {
		return fmt.Errorf("read the header of a qcow2 image: %w", err)
	}
	if be.Uint32(header[snapshotsAt:]) != 0 {
		return errors.New("the qcow2 image has internal snapshots, so it can't grow")
	}

	if neededL1Entries(header, size) > int64(be.Uint32(header[l1EntriesAt:])) {
		return errors.New("the L1 table is too small for this size: the image was not created by Blixard")
	}

	if _, err := f.WriteAt(be.AppendUint64(nil, uint64(size)), sizeAt); err != nil {
		return fmt.Errorf("write the new size of a qcow2 image: %w", err)
	}
	return nil
}

// neededL1Entries returns the length of the L1 table for a disk of size bytes. An uploaded image may have clusters
// of another size than a new one, so that size comes from the header.
func neededL1Entries(header []byte, size int64) int64 {
	const entryBits = 3 // 1<<3 is entryBytes

	// An L1 entry leads to one cluster of L2 entries, and each of those to one cluster of the disk.
	bits := be.Uint32(header[clusterBitsAt:])
	bytesPerEntry := int64(1) << (2*bits - entryBits)
	return (size + bytesPerEntry - 1) / bytesPerEntry
}
