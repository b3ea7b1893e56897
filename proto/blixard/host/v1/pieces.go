// Package hostv1 has the messages of the calls between nodes. It is not part of the public API.
package hostv1

// PieceBytes is the size of each piece of a volume, except the last one.
const PieceBytes = 512 << 10

// Pieces returns the number of pieces in the volume's content.
func (v *CapturedVolume) Pieces() uint64 { return (v.GetBytes() + PieceBytes - 1) / PieceBytes }

// PieceLength returns the size of a piece in bytes. The index must be below Pieces.
func (v *CapturedVolume) PieceLength(index uint64) uint64 {
	return min(PieceBytes, v.GetBytes()-index*PieceBytes)
}

// IsUnchanged reports whether the host claims that a piece is the same as in the parent.
func (v *CapturedVolume) IsUnchanged(index uint64) bool {
	return v.GetTracked() && !PieceSet(v.GetChanged()).Has(index)
}

// PieceSet is a set of indexes in the form of CapturedVolume.changed. Nil is the empty set.
type PieceSet []byte

// Has reports whether the set contains an index.
func (s PieceSet) Has(index uint64) bool {
	return index/8 < uint64(len(s)) && s[index/8]&(1<<(index%8)) != 0
}

// Add adds an index.
func (s *PieceSet) Add(index uint64) {
	for uint64(len(*s)) <= index/8 {
		*s = append(*s, 0)
	}
	(*s)[index/8] |= 1 << (index % 8)
}
