package guest

import "encoding/binary"

const lz4Magic = "\x02\x21\x4c\x18"

// decodeLZ4 decompresses the "legacy" lz4 format of kernels: blocks of 8 MiB, each preceded by its
// compressed size. The code is too short to justify a dependency.
func decodeLZ4(p []byte) (out []byte, err error) {
	for p = p[len(lz4Magic):]; len(p) > 0; {
		if len(p) < 4 {
			return nil, errDamaged
		}
		n := uint64(binary.LittleEndian.Uint32(p))
		p = p[4:]
		if n > uint64(len(p)) {
			return nil, errDamaged
		}
		if out, err = lz4Block(out, p[:n], maxUnpacked); err != nil {
			return nil, err
		}
		p = p[n:]
	}
	return out, nil
}

// lz4Block appends one block to out: runs of literal bytes, each followed by
// a copy from what this block gave so far.
//
// Invariant: len(out) <= limit.
func lz4Block(out, p []byte, limit int) ([]byte, error) {
	start := len(out)
	// extra reads the bytes that lengthen a length of 15.
	extra := func(n int) (int, bool) {
		if n < 15 {
			return n, true
		}
		for len(p) > 0 && n <= limit {
			b := p[0]
			p = p[1:]
			n += int(b)
			if b < 255 {
				return n, true
			}
		}
		return 0, false
	}

	for len(p) > 0 {
		// The high half of a token is the length of the literals, and the low half that of the copy.
		token := p[0]
		p = p[1:]
		n, ok := extra(int(token >> 4))
		if !ok || n > len(p) || len(out)+n > limit {
			return nil, errDamaged
		}
		out = append(out, p[:n]...)
		p = p[n:]
		if len(p) == 0 {
			return out, nil // a block ends with literals
		}

		if len(p) < 2 {
			return nil, errDamaged
		}
		back := int(binary.LittleEndian.Uint16(p))
		p = p[2:]
		n, ok = extra(int(token & 15))
		n += 4 // the length of the shortest copy
		startsInBlock := back != 0 && back <= len(out)-start
		if !ok || !startsInBlock || len(out)+n > limit {
			return nil, errDamaged
		}
		for ; n > 0; n-- { // byte by byte, since a copy may overlap itself
			out = append(out, out[len(out)-back])
		}
	}
	return out, nil
}
