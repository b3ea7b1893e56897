package record

import (
	"encoding/binary"
	"math/bits"
)

// Hash hashes one encoded record. The state's hash is the sum of these, so a change updates it in
// constant time.
func Hash(key string, b []byte) uint64 {
	h := uint64(len(key))<<32 ^ uint64(len(b))
	for i := range len(key) {
		h = mixHash(h, uint64(key[i]))
	}

	for len(b) >= 8 {
		h = mixHash(h, binary.LittleEndian.Uint64(b))
		b = b[8:]
	}
	for _, c := range b {
		h = mixHash(h, uint64(c))
	}

	// SplitMix64's finalizer spreads the bits before they are summed.
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

func mixHash(h, word uint64) uint64 { return bits.RotateLeft64((h^word)*0x9e3779b97f4a7c15, 29) }
