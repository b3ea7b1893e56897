// Package diskimage recognises the format of a disk image by its first bytes.
//
// An image is examined once, when it is uploaded. A VM's own disk is always raw and is never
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

// maxL1Entries is QEMU's limit for the L1 table (32 MiB).
const maxL1Entries = 32 << 20 / 8

// refusedFormats lists unsupported formats that would otherwise be mistaken for raw disks.
var refusedFormats = []struct {
	at          int
	magic, name string
	next        string
}{
	{0, "KDMV", "a VMDK image", convertAdvice}, {0, "COWD", "a VMDK image", convertAdvice}, {0, "# Disk DescriptorFile", "a VMDK image", convertAdvice},
	{0, "vhdxfile", "a VHDX image", convertAdvice}, {0, "conectix", "a VHD image", convertAdvice}, {64, "\x7f\x10\xda\xbe", "a VDI image", convertAdvice},
	{0, "QED\x00", "a QED image", convertAdvice}, {0, "WithoutFreeSpace", "a Parallels image", convertAdvice},
	{0, "WithouFreSpacExt", "a Parallels image", convertAdvice},
	{0, "\x1f\x8b\x08", "compressed with gzip", "decompress it with gunzip"}, {0, "\xfd7zXZ\x00", "compressed with xz", "decompress it with unxz"},
	{0, "\x28\xb5\x2f\xfd", "compressed with zstd", "decompress it with unzstd"}, {0, "BZh", "compressed with bzip2", "decompress it with bunzip2"},
}

const convertAdvice = "convert it with qemu-img convert -O qcow2"

// Recognise returns the virtual size of a qcow2 image in bytes, or 0 for a raw image. Errors wrap
// ErrRefused.
func Recognise(head []byte) (uint64, error) {
	for _, f := range refusedFormats {
		if len(head) >= f.at && bytes.HasPrefix(head[f.at:], []byte(f.magic)) {
			return 0, fmt.Errorf("%w: the image is %s; %s", ErrRefused, f.name, f.next)
		}
	}
	if !bytes.HasPrefix(head, []byte(qcow2Magic)) {
		return 0, nil
	}
	if len(head) < 72 {
		return 0, fmt.Errorf("%w: the qcow2 image has only %d bytes", ErrRefused, len(head))
	}
	be := binary.BigEndian
	version := be.Uint32(head[4:])
	size := be.Uint64(head[24:])
	var features uint64
	if version >= 3 && len(head) >= 104 {
		features = be.Uint64(head[72:])
	}
	const corrupt, externalData, known = 1 << 1, 1 << 2, 1<<5 - 1
	switch {
	case version != 2 && version != 3:
		return 0, fmt.Errorf("%w: the qcow2 image has version %d, not 2 or 3", ErrRefused, version)
	case be.Uint64(head[8:]) != 0:
		return 0, fmt.Errorf("%w: the qcow2 image has a backing file; %s, which includes that file's content", ErrRefused, convertAdvice)
	case features&externalData != 0:
		return 0, fmt.Errorf("%w: the data of the qcow2 image are in another file; %s", ErrRefused, convertAdvice)
	case be.Uint32(head[32:]) != 0:
		return 0, fmt.Errorf("%w: the qcow2 image is encrypted; %s", ErrRefused, convertAdvice)
	case features&corrupt != 0:
		return 0, fmt.Errorf("%w: the qcow2 image is marked as corrupt; repair it with qemu-img check -r all", ErrRefused)
	case features&^known != 0:
		return 0, fmt.Errorf("%w: the qcow2 image has unknown features (%#x)", ErrRefused, features)
	case be.Uint32(head[20:]) < 9 || be.Uint32(head[20:]) > 21 || be.Uint32(head[36:]) > maxL1Entries:
		return 0, fmt.Errorf("%w: the qcow2 image has clusters or an L1 table of an impossible size", ErrRefused)
	case size == 0 || size > 1<<54:
		return 0, fmt.Errorf("%w: the qcow2 image claims a disk of %d bytes", ErrRefused, size)
	}
	return size, nil
}
