package guest

import (
	"encoding/binary"
	"io"

	"github.com/anchore/go-lzo"
)

const lzopMagic = "\x89LZO\x00\r\n\x1a\n"

// maxLZOBlock is the limit of lzop for a block, whose default is 256 KiB.
const maxLZOBlock = 64 << 20

// lzoReader decompresses a file of lzop with its default options, as the kernel's build writes it. After
// the header, each block has its size, its compressed size and a checksum. The size 0 ends the file.
type lzoReader struct {
	packed   io.Reader
	block    []byte // the rest of the newest block
	hasEnded bool
}

func newLZOReader(r io.Reader) (io.Reader, error) {
	const (
		nameLengthAt = 33 // the offset of the byte with the length of the file name
		checksumSize = 4
	)

	// The header of the file ends with the name and a checksum.
	var header [nameLengthAt + 1]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return nil, errDamaged
	}
	if _, err := io.CopyN(io.Discard, r, int64(header[nameLengthAt])+checksumSize); err != nil {
		return nil, errDamaged
	}
	return &lzoReader{packed: r}, nil
}

func (r *lzoReader) Read(p []byte) (int, error) {
	for len(r.block) == 0 {
		if r.hasEnded {
			return 0, io.EOF
		}
		if err := r.readBlock(); err != nil {
			return 0, err
		}
	}

	n := copy(p, r.block)
	r.block = r.block[n:]
	return n, nil
}

func (r *lzoReader) readBlock() (err error) {
	var size uint32
	if binary.Read(r.packed, binary.BigEndian, &size) != nil || size > maxLZOBlock {
		return errDamaged
	}
	if size == 0 {
		r.hasEnded = true
		return nil
	}

	var header struct{ PackedSize, Checksum uint32 }
	if binary.Read(r.packed, binary.BigEndian, &header) != nil || header.PackedSize > size {
		return errDamaged
	}
	packed := make([]byte, header.PackedSize)
	if _, err := io.ReadFull(r.packed, packed); err != nil {
		return errDamaged
	}

	r.block, err = lzoBlock(packed, int(size))
	return err
}

// lzoBlock unpacks a block that has size bytes afterwards.
func lzoBlock(packed []byte, size int) ([]byte, error) {
	if len(packed) == size { // the block is not compressed
		return packed, nil
	}

	block := make([]byte, size)
	n, err := lzo.Decompress(packed, block)
	if err != nil || n != size {
		return nil, errDamaged
	}
	return block, nil
}
