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
	if !bytes.HasPrefix(payload, []byte("\x1f\x8b")) && !bytes.HasPrefix(payload, []byte("\x7fELF")) {
		payload = payload[:len(payload)-4]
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
		setupSects = 0x1f1
		magic      = 0x202
		version    = 0x206
		offset     = 0x248
		length     = 0x24c
		headerEnd  = 0x250
	)
	if len(image) < headerEnd || string(image[magic:magic+4]) != "HdrS" {
		return nil, fmt.Errorf("%w: no boot header", ErrKernel)
	}
	le := binary.LittleEndian
	if v := le.Uint16(image[version:]); v < 0x208 {
		return nil, fmt.Errorf("%w: boot protocol %#x has no position of the payload", ErrKernel, v)
	}

	sects := uint64(image[setupSects])
	if sects == 0 {
		sects = 4 // as the boot protocol specifies
	}
	from := (sects+1)*512 + uint64(le.Uint32(image[offset:]))
	to := from + uint64(le.Uint32(image[length:]))
	if to > uint64(len(image)) || to-from < 8 {
		return nil, fmt.Errorf("%w: it is truncated", ErrKernel)
	}
	return image[from:to], nil
}
