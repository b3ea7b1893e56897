package guest

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// ErrKernel means that a file is not a bzImage, or cannot be unpacked.
var ErrKernel = errors.New("not a kernel that can be unpacked")

// Vmlinux writes the ELF kernel of a bzImage to w. Firecracker requires that format, and QEMU boots
// it faster, because an emulated CPU need not unpack it.
//
// The bzImage header has the position of the compressed payload (Documentation/arch/x86/boot.rst,
// protocol 2.08 and later). After ErrKernel, w may have got a part of the kernel.
func Vmlinux(w io.Writer, bzImage io.Reader) error {
	image := bufio.NewReader(bzImage)
	length, err := skipToPayload(image)
	if err != nil {
		return err
	}

	// The payload ends with its unpacked size, which only gzip has as a part of its format.
	const sizeBytes = 4
	if !startsWith(image, gzipMagic) && !startsWith(image, elfMagic) {
		length -= sizeBytes
	}

	payload := &io.LimitedReader{R: image, N: length}
	out := &watchedWriter{w: w}
	err = unpackELF(out, payload)
	if out.err != nil { // such as a full disk, which is not a fault of the kernel
		return out.err
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrKernel, err)
	}

	if _, err := io.CopyN(io.Discard, payload, payload.N); err != nil {
		return errTruncated
	}
	return nil
}

var errTruncated = fmt.Errorf("%w: it is truncated", ErrKernel)

// watchedWriter keeps the error of its last write.
type watchedWriter struct {
	w   io.Writer
	err error
}

func (w *watchedWriter) Write(p []byte) (n int, _ error) {
	n, w.err = w.w.Write(p)
	return n, w.err
}

// skipToPayload reads a bzImage up to its compressed kernel, and returns the length of that.
func skipToPayload(r *bufio.Reader) (int64, error) {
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

	image, _ := r.Peek(headerEnd) // a shorter file is rejected
	if len(image) < headerEnd || !bytes.HasPrefix(image[magicAt:], []byte("HdrS")) {
		return 0, fmt.Errorf("%w: no boot header", ErrKernel)
	}
	le := binary.LittleEndian
	if version := le.Uint16(image[versionAt:]); version < 0x208 {
		return 0, fmt.Errorf("%w: boot protocol %#x has no position of the payload", ErrKernel, version)
	}

	// The offset counts from the end of the boot sector and the setup code.
	setupSectors := int64(image[setupSectorsAt])
	if setupSectors == 0 {
		setupSectors = 4 // as the boot protocol specifies
	}
	start := (1+setupSectors)*sectorSize + int64(le.Uint32(image[offsetAt:]))
	length := int64(le.Uint32(image[lengthAt:]))
	if _, err := io.CopyN(io.Discard, r, start); err != nil || length < shortestPayload {
		return 0, errTruncated
	}
	return length, nil
}
