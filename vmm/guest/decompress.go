package guest

import (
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

// maxUnpacked limits the memory for a damaged or hostile file, in bytes.
const maxUnpacked = 256 << 20

// compressions are the formats that Linux supports for its image and its modules, by their first bytes.
var compressions = []struct {
	name, magic string
	unpack      func([]byte) ([]byte, error)
}{
	{"gzip", gzipMagic, streamed(gzipReader)},
	{"bzip2", "BZh", streamed(bzip2Reader)},
	{"lzma", "\x5d\x00\x00", streamed(lzmaReader)},
	{"xz", "\xfd7zXZ\x00", streamed(xzReader)},
	{"lzo", lzopMagic, decodeLZO},
	{"lz4", "\x02\x21\x4c\x18", streamed(lz4Reader)}, // the legacy format
	{"zstd", "\x28\xb5\x2f\xfd", decodeZstd},
}

const (
	gzipMagic = "\x1f\x8b"
	elfMagic  = "\x7fELF"
)

// unpackELF returns the ELF file in data, which may be compressed.
func unpackELF(data []byte) ([]byte, error) {
	data, err := decompress(data)
	if err != nil {
		return nil, err
	}
	if !bytes.HasPrefix(data, []byte(elfMagic)) {
		return nil, errors.New("not an ELF file, plain or compressed with gzip, bzip2, lzma, xz, lzo, lz4 or zstd")
	}
	return data, nil
}

// decompress unpacks data in one of the known formats, and returns other data unchanged.
func decompress(data []byte) ([]byte, error) {
	for _, format := range compressions {
		if !bytes.HasPrefix(data, []byte(format.magic)) {
			continue
		}
		unpacked, err := format.unpack(data)
		if err != nil {
			return nil, fmt.Errorf("unpack %s: %w", format.name, err)
		}
		return unpacked, nil
	}
	return data, nil
}

var (
	errDamaged  = errors.New("the data are damaged")
	errTooLarge = fmt.Errorf("the result has more than %d MiB", maxUnpacked>>20)
)

// streamed turns the constructor of a decompressing reader into a function for a whole file.
func streamed(newReader func(io.Reader) (io.Reader, error)) func([]byte) ([]byte, error) {
	return func(data []byte) ([]byte, error) {
		r, err := newReader(bytes.NewReader(data))
		if err != nil {
			return nil, err
		}
		data, err = io.ReadAll(io.LimitReader(r, maxUnpacked+1))
		if len(data) > maxUnpacked {
			return nil, errTooLarge
		}
		return data, err
	}
}

func gzipReader(r io.Reader) (io.Reader, error)  { return gzip.NewReader(r) }
func bzip2Reader(r io.Reader) (io.Reader, error) { return bzip2.NewReader(r), nil }
func lz4Reader(r io.Reader) (io.Reader, error)   { return lz4.NewReader(r), nil }
func xzReader(r io.Reader) (io.Reader, error)    { return xz.NewReader(r, maxUnpacked) }

func lzmaReader(r io.Reader) (io.Reader, error) {
	return lzma.ReaderConfig{DictCap: maxUnpacked}.NewReader(r)
}

func decodeZstd(data []byte) ([]byte, error) {
	d, err := zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxUnpacked), zstd.WithDecoderConcurrency(1))
	if err != nil {
		return nil, err
	}
	defer d.Close()
	return d.DecodeAll(data, nil)
}
