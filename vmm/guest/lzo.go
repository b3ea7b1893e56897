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
		nameLength  = 33 // the offset of the byte with the length of the file name
		checksum    = 4  // bytes
		blockHeader = 12 // bytes
	)
	if len(p) <= nameLength {
		return nil, errDamaged
	}
	fileHeader := nameLength + 1 + int(p[nameLength]) + checksum
	p = p[min(len(p), fileHeader):]

	for len(p) >= blockHeader {
		size := int64(binary.BigEndian.Uint32(p))
		packed := int64(binary.BigEndian.Uint32(p[4:]))
		p = p[blockHeader:]
		switch {
		case int64(len(out))+size > maxUnpacked:
			return nil, errTooLarge
		case packed > int64(len(p)):
			return nil, errDamaged
		}

		block := p[:packed]
		if packed != size { // otherwise the block is not compressed
			block = make([]byte, size)
			if n, err := lzo.Decompress(p[:packed], block); err != nil || n != len(block) {
				return nil, errDamaged
			}
		}
		out = append(out, block...)
		p = p[packed:]
	}

	if string(p) != "\x00\x00\x00\x00" {
		return nil, errDamaged
	}
	return out, nil
}
