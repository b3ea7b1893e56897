package guest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
)

// ErrKernel means that a file is not a bzImage, or cannot be unpacked.
var ErrKernel = errors.New("not a kernel that can be unpacked")

// Vmlinux extracts the ELF kernel from a bzImage. Firecracker requires that format, and QEMU boots
// it faster, because an emulated CPU need not unpack it.
//
// The bzImage header has the position of the compressed payload (Documentation/arch/x86/boot.rst,
// protocol 2.08 and later).
func Vmlinux(bzImage []byte) ([]byte, error) {
	payload, err := findPayload(bzImage)
	if err != nil {
		return nil, err
	}

	// The payload ends with its unpacked size, which only gzip has as a part of its format.
	const sizeBytes = 4
	isGzip := bytes.HasPrefix(payload, []byte(gzipMagic))
	isPlain := bytes.HasPrefix(payload, []byte(elfMagic))
	if !isGzip && !isPlain {
		payload = payload[:len(payload)-sizeBytes]
	}

	elf, err := unpackELF(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKernel, err)
	}
	return elf, nil
}

func findPayload(image []byte) ([]byte, error) {
	// The positions of the fields of the boot header.
	const (
		setupSectorsAt = 0x1f1
		magicAt        = 0x202
		versionAt      = 0x206
		offsetAt       = 0x248
		lengthAt       = 0x24c
		headerEnd      = 0x250
	)
	const (
		sectorSize      = 512
		shortestPayload = 8
	)

	if len(image) < headerEnd || !bytes.HasPrefix(image[magicAt:], []byte("HdrS")) {
		return nil, fmt.Errorf("%w: no boot header", ErrKernel)
	}
	le := binary.LittleEndian
	if version := le.Uint16(image[versionAt:]); version < 0x208 {
		return nil, fmt.Errorf("%w: boot protocol %#x has no position of the payload", ErrKernel, version)
	}

	// The offset counts from the end of the boot sector and the setup code.
	setupSectors := uint64(image[setupSectorsAt])
	if setupSectors == 0 {
		setupSectors = 4 // as the boot protocol specifies
	}
	start := (1+setupSectors)*sectorSize + uint64(le.Uint32(image[offsetAt:]))
	length := uint64(le.Uint32(image[lengthAt:]))
	if start+length > uint64(len(image)) || length < shortestPayload {
		return nil, fmt.Errorf("%w: it is truncated", ErrKernel)
	}
	return image[start : start+length], nil
}
