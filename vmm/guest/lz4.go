package guest

import "encoding/binary"

const lz4Magic = "\x02\x21\x4c\x18"

// decodeLZ4 decompresses the "legacy" lz4 format of kernels: blocks of 8 MiB, each preceded by its
// compressed size. The code is too short to justify a dependency.
func decodeLZ4(p []byte) (out []byte, err error) {
	const sizeBytes = 4

	p = p[len(lz4Magic):]
	for len(p) > 0 {
		if len(p) < sizeBytes {
			return nil, errDamaged
		}
		size := uint64(binary.LittleEndian.Uint32(p))
		p = p[sizeBytes:]
		if size > uint64(len(p)) {
			return nil, errDamaged
		}

		out, err = lz4Block(out, p[:size], maxUnpacked)
		if err != nil {
			return nil, err
		}
		p = p[size:]
	}
	return out, nil
}

// lz4Block appends one block to out: runs of literal bytes, each followed by
// a copy from what this block gave so far.
//
// Invariant: len(out) <= limit.
func lz4Block(out, p []byte, limit int) ([]byte, error) {
	const shortestCopy = 4

	blockStart := len(out)
	for len(p) > 0 {
		// The high half of a token is the length of the literals, and the low half that of the copy.
		token := p[0]

		literals, rest, ok := lz4Length(token>>4, p[1:], limit)
		if !ok || literals > len(rest) {
			return nil, errDamaged
		}
		if len(out)+literals > limit {
			return nil, errDamaged
		}
		out = append(out, rest[:literals]...)
		p = rest[literals:]
		if len(p) == 0 {
			return out, nil // a block ends with literals
		}

		// The copy begins at a distance before the end of the output, and inside of this block.
		if len(p) < 2 {
			return nil, errDamaged
		}
		distance := int(binary.LittleEndian.Uint16(p))
		if distance == 0 || distance > len(out)-blockStart {
			return nil, errDamaged
		}
		length, rest, ok := lz4Length(token&0xf, p[2:], limit)
		length += shortestCopy
		if !ok || len(out)+length > limit {
			return nil, errDamaged
		}
		for range length { // byte by byte, since a copy may overlap itself
			out = append(out, out[len(out)-distance])
		}
		p = rest
	}
	return out, nil
}

// lz4Length returns the length for a half of a token, and the data after it. If the half is 15, the next bytes
// of p are added, up to the first one below 255.
func lz4Length(half byte, p []byte, limit int) (length int, rest []byte, ok bool) {
	length = int(half)
	if half < 15 {
		return length, p, true
	}

	for len(p) > 0 && length <= limit {
		more := p[0]
		p = p[1:]
		length += int(more)
		if more < 255 {
			return length, p, true
		}
	}
	return 0, nil, false
}
