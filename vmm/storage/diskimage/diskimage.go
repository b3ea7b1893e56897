// Package diskimage recognises the format of a disk image by its first bytes.
//
// An image is examined when it is uploaded, and again when a host fills a disk from it.
// A VM's own disk is always raw and is never
// examined, because a guest could forge the header of another format there.
package diskimage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
)

// Head is how many bytes of a file Recognise needs, if the file has as many.
const Head = 512

// ErrRefused reports an image that no VM can have as a disk.
var ErrRefused = errors.New("not usable as a disk")

// qcow2Magic begins a qcow2 image, the only format that is converted.
const qcow2Magic = "QFI\xfb"

// QEMU's limits for a qcow2 image.
const (
	maxL1Entries   = 32 << 20 / 8 // a table of 32 MiB
	minClusterBits = 9
	maxClusterBits = 21
)

// maxDiskBytes limits the virtual size of an image.
const maxDiskBytes = 1 << 54

// The bits of imageHeader.IncompatibleFeatures.
const (
	featureCorrupt      = 1 << 1
	featureExternalData = 1 << 2
	knownFeatures       = 1<<5 - 1
)

// refusedFormats lists unsupported formats that would otherwise be mistaken for raw disks.
var refusedFormats = []struct {
	at          int // the offset of magic
	magic, name string
	advice      string
}{
	{0, "KDMV", "a VMDK image", convertAdvice},
	{0, "COWD", "a VMDK image", convertAdvice},
	{0, "# Disk DescriptorFile", "a VMDK image", convertAdvice},
	{0, "vhdxfile", "a VHDX image", convertAdvice},
	{0, "conectix", "a VHD image", convertAdvice},
	{64, "\x7f\x10\xda\xbe", "a VDI image", convertAdvice},
	{0, "QED\x00", "a QED image", convertAdvice},
	{0, "WithoutFreeSpace", "a Parallels image", convertAdvice},
	{0, "WithouFreSpacExt", "a Parallels image", convertAdvice},
	{0, "\x1f\x8b\x08", "compressed with gzip", "decompress it with gunzip"},
	{0, "\xfd7zXZ\x00", "compressed with xz", "decompress it with unxz"},
	{0, "\x28\xb5\x2f\xfd", "compressed with zstd", "decompress it with unzstd"},
	{0, "BZh", "compressed with bzip2", "decompress it with bunzip2"},
}

const convertAdvice = "convert it with qemu-img convert -O qcow2"

// Recognise returns the virtual size of a qcow2 image in bytes, or 0 for a raw image. Errors wrap
// ErrRefused.
func Recognise(head []byte) (uint64, error) {
	for _, format := range refusedFormats {
		if hasMagicAt(head, format.at, format.magic) {
			return 0, fmt.Errorf("%w: the image is %s; %s", ErrRefused, format.name, format.advice)
		}
	}
	if !hasMagicAt(head, 0, qcow2Magic) {
		return 0, nil
	}

	if len(head) < headerBytesV2 {
		return 0, fmt.Errorf("%w: the qcow2 image has only %d bytes", ErrRefused, len(head))
	}
	header := parseHeader(head)
	if err := header.check(); err != nil {
		return 0, fmt.Errorf("%w: %v", ErrRefused, err)
	}
	return header.Size, nil
}

func hasMagicAt(head []byte, offset int, magic string) bool {
	return len(head) >= offset && bytes.HasPrefix(head[offset:], []byte(magic))
}

// The least sizes of a qcow2 header, by version.
const (
	headerBytesV2 = 72
	headerBytesV3 = 104
)

// imageHeader has the fields that decide whether an image is usable.
// See https://www.qemu.org/docs/master/interop/qcow2.html.
type imageHeader struct {
	Version              uint32
	BackingFileOffset    uint64
	ClusterBits          uint32
	Size                 uint64 // of the disk, in bytes
	CryptMethod          uint32
	L1Entries            uint32
	IncompatibleFeatures uint64
}

// The offsets of those fields. Numbers are big-endian.
const (
	versionAt              = 4
	backingFileAt          = 8
	clusterBitsAt          = 20
	sizeAt                 = 24
	cryptMethodAt          = 32
	l1EntriesAt            = 36
	incompatibleFeaturesAt = 72 // from version 3 on
)

// parseHeader requires at least headerBytesV2 bytes.
func parseHeader(head []byte) imageHeader {
	be := binary.BigEndian
	header := imageHeader{
		Version:           be.Uint32(head[versionAt:]),
		BackingFileOffset: be.Uint64(head[backingFileAt:]),
		ClusterBits:       be.Uint32(head[clusterBitsAt:]),
		Size:              be.Uint64(head[sizeAt:]),
		CryptMethod:       be.Uint32(head[cryptMethodAt:]),
		L1Entries:         be.Uint32(head[l1EntriesAt:]),
	}
	if header.Version >= 3 && len(head) >= headerBytesV3 {
		header.IncompatibleFeatures = be.Uint64(head[incompatibleFeaturesAt:])
	}
	return header
}

// check returns why an image can't be converted.
func (h imageHeader) check() error {
	features := h.IncompatibleFeatures
	areClustersValid := h.ClusterBits >= minClusterBits && h.ClusterBits <= maxClusterBits

	switch {
	case h.Version != 2 && h.Version != 3:
		return fmt.Errorf("the qcow2 image has version %d, not 2 or 3", h.Version)
	case h.BackingFileOffset != 0:
		return fmt.Errorf("the qcow2 image has a backing file; %s, which includes that file's content", convertAdvice)
	case features&featureExternalData != 0:
		return fmt.Errorf("the data of the qcow2 image are in another file; %s", convertAdvice)
	case h.CryptMethod != 0:
		return fmt.Errorf("the qcow2 image is encrypted; %s", convertAdvice)
	case features&featureCorrupt != 0:
		return errors.New("the qcow2 image is marked as corrupt; repair it with qemu-img check -r all")
	case features&^knownFeatures != 0:
		return fmt.Errorf("the qcow2 image has unknown features (%#x)", features)
	case !areClustersValid || h.L1Entries > maxL1Entries:
		return errors.New("the qcow2 image has clusters or an L1 table of an impossible size")
	case h.Size == 0 || h.Size > maxDiskBytes:
		return fmt.Errorf("the qcow2 image claims a disk of %d bytes", h.Size)
	}
	return nil
}
