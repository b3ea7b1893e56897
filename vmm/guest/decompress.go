package guest

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"
	"github.com/mikelolasagasti/xz" // has the filter for x86 code that kernels use
	"github.com/pierrec/lz4/v4"
	"github.com/ulikunitz/xz/lzma"
)

// maxUnpacked limits the result for a damaged or hostile file, in bytes.
const maxUnpacked = 256 << 20

// compressions are the formats that Linux supports for its image and its modules, by their first bytes.
var compressions = []struct {
	name, magic string
	newReader   func(io.Reader) (io.Reader, error)
}{
	{"gzip", gzipMagic, gzipReader},
	{"bzip2", "BZh", bzip2Reader},
	{"lzma", "\x5d\x00\x00", lzmaReader},
	{"xz", "\xfd7zXZ\x00", xzReader},
	{"lzo", lzopMagic, newLZOReader},
	{"lz4", "\x02\x21\x4c\x18", lz4Reader}, // the legacy format
	{"zstd", "\x28\xb5\x2f\xfd", zstdReader},
}

const (
	gzipMagic = "\x1f\x8b"
	elfMagic  = "\x7fELF"
)

var (
	errDamaged  = errors.New("the data are damaged")
	errTooLarge = fmt.Errorf("the result has more than %d MiB", maxUnpacked>>20)
	errNotELF   = errors.New("not an ELF file, plain or compressed with gzip, bzip2, lzma, xz, lzo, lz4 or zstd")
)

// unpackELF writes the ELF file in r, which may be compressed, to w. After an error, w may have a part of the file.
func unpackELF(w io.Writer, r io.Reader) error {
	packed := bufio.NewReader(r)
	for _, format := range compressions {
		if !startsWith(packed, format.magic) {
			continue
		}

		unpacked, err := format.newReader(packed)
		if err == nil {
			err = copyELF(w, unpacked)
		}
		if err != nil {
			return fmt.Errorf("unpack %s: %w", format.name, err)
		}
		return nil
	}
	return copyELF(w, packed)
}

func startsWith(r *bufio.Reader, magic string) bool {
	head, _ := r.Peek(len(magic)) // a shorter head does not match
	return string(head) == magic
}

// copyELF copies a file of at most maxUnpacked bytes, if it is an ELF file.
func copyELF(w io.Writer, r io.Reader) error {
	var magic bytes.Buffer
	if _, err := io.CopyN(&magic, r, int64(len(elfMagic))); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if magic.String() != elfMagic {
		return errNotELF
	}

	size, err := io.Copy(w, io.LimitReader(io.MultiReader(&magic, r), maxUnpacked+1))
	if size > maxUnpacked {
		return errTooLarge
	}
	return err
}

func gzipReader(r io.Reader) (io.Reader, error)  { return gzip.NewReader(r) }
func bzip2Reader(r io.Reader) (io.Reader, error) { return bzip2.NewReader(r), nil }
func lz4Reader(r io.Reader) (io.Reader, error)   { return lz4.NewReader(r), nil }
func xzReader(r io.Reader) (io.Reader, error)    { return xz.NewReader(r, maxUnpacked) }

func lzmaReader(r io.Reader) (io.Reader, error) {
	return lzma.ReaderConfig{DictCap: maxUnpacked}.NewReader(r)
}

// zstdReader returns a decoder without goroutines, which therefore need not be closed.
func zstdReader(r io.Reader) (io.Reader, error) {
	return zstd.NewReader(r, zstd.WithDecoderMaxMemory(maxUnpacked), zstd.WithDecoderConcurrency(1))
}
