package guest

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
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
	elf, err := decompressKernel(payload)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKernel, err)
	}
	if !bytes.HasPrefix(elf, []byte("\x7fELF")) {
		return nil, fmt.Errorf("%w: its payload is not an ELF file", ErrKernel)
	}
	return elf, nil
}

func findPayload(image []byte) ([]byte, error) {
	const setupSects, magic, version, offset, length, headerEnd = 0x1f1, 0x202, 0x206, 0x248, 0x24c, 0x250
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

// decompressKernel detects the payload's compression and unpacks it. All formats except gzip have
// the unpacked size appended, in 4 bytes.
func decompressKernel(p []byte) ([]byte, error) {
	body, size := p[:len(p)-4], binary.LittleEndian.Uint32(p[len(p)-4:])
	switch {
	case bytes.HasPrefix(p, []byte("\x7fELF")):
		return p, nil
	case bytes.HasPrefix(p, []byte{0x1f, 0x8b}):
		r, err := gzip.NewReader(bytes.NewReader(p))
		if err != nil {
			return nil, err
		}
		r.Multistream(false)
		return io.ReadAll(r)
	case bytes.HasPrefix(p, []byte{0x02, 0x21, 0x4c, 0x18}):
		return decodeLZ4(body[4:], size)
	case bytes.HasPrefix(p, []byte("\xfd7zXZ\x00")):
		return decompressWith("xz", body)
	case bytes.HasPrefix(p, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		return decompressWith("zstd", body)
	}
	return nil, fmt.Errorf("the compression is not gzip, lz4, xz or zstd: the data begin with % x", p[:4])
}
