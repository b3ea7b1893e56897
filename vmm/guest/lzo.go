package guest

import (
	"encoding/binary"

	"github.com/anchore/go-lzo"
)

const lzopMagic = "\x89LZO\x00\r\n\x1a\n"

// decodeLZO decompresses a file of lzop with its default options, as the kernel's build writes it. After
// the header, each block has its size, its compressed size and a checksum. The size 0 ends the file.
func decodeLZO(p []byte) (out []byte, err error) {
	const (
		nameLengthAt    = 33 // the offset of the byte with the length of the file name
		checksumSize    = 4
		blockHeaderSize = 12
		endMark         = "\x00\x00\x00\x00"
	)

	// The header of the file ends with the name and a checksum.
	if len(p) <= nameLengthAt {
		return nil, errDamaged
	}
	headerSize := nameLengthAt + 1 + int(p[nameLengthAt]) + checksumSize
	if len(p) < headerSize {
		return nil, errDamaged
	}
	p = p[headerSize:]

	for len(p) >= blockHeaderSize {
		size := int64(binary.BigEndian.Uint32(p))
		packedSize := int64(binary.BigEndian.Uint32(p[4:]))
		p = p[blockHeaderSize:]
		if int64(len(out))+size > maxUnpacked {
			return nil, errTooLarge
		}
		if packedSize > int64(len(p)) {
			return nil, errDamaged
		}

		block, err := lzoBlock(p[:packedSize], int(size))
		if err != nil {
			return nil, err
		}
		out = append(out, block...)
		p = p[packedSize:]
	}

	if string(p) != endMark {
		return nil, errDamaged
	}
	return out, nil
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
