package oci

import (
	"bufio"
	"compress/bzip2"
	"compress/gzip"
	"fmt"
	"io"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/mikelolasagasti/xz"
)

// maxWindowBytes bounds the memory that an archive can make a decoder use.
const maxWindowBytes = 128 << 20

// Decompress returns a tar archive without its compression. As in Docker, that may be gzip, bzip2, xz, zstd or none.
// The result returns io.EOF only after the checksum has matched. Its Close does not close r.
func Decompress(r io.Reader) (io.ReadCloser, error) {
	const (
		tarMagic   = "ustar"
		tarMagicAt = 257
	)

	buffered := bufio.NewReaderSize(r, 64<<10)
	peeked, err := buffered.Peek(tarMagicAt + len(tarMagic))
	if err != nil && err != io.EOF {
		return nil, fmt.Errorf("read: %w", err)
	}

	head := string(peeked)
	switch {
	case strings.HasPrefix(head, "\x1f\x8b"):
		return gzip.NewReader(buffered)

	case strings.HasPrefix(head, "BZh") && !strings.HasSuffix(head, tarMagic): // a plain archive begins with the name of a file
		return io.NopCloser(bzip2.NewReader(buffered)), nil

	case strings.HasPrefix(head, "\xfd7zXZ\x00"):
		decoder, err := xz.NewReader(buffered, maxWindowBytes)
		return io.NopCloser(decoder), err

	case strings.HasPrefix(head, "\x28\xb5\x2f\xfd"), strings.HasPrefix(head, "\x50\x2a\x4d\x18"): // pzstd begins with a skippable frame
		decoder, err := zstd.NewReader(buffered, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindowBytes))
		if err != nil {
			return nil, err
		}
		return decoder.IOReadCloser(), nil
	}
	return io.NopCloser(buffered), nil
}
