package stores

import (
	"encoding/binary"
	"slices"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// slotOffsets are the places of the markers in a volume, far enough apart for a copy to stop between them.
var slotOffsets = [...]int64{0, 300 << 10, 2<<20 - 8}

const slotCount = len(slotOffsets)

// image is what a file has in its slots. A slot without a marker has 0.
type image [slotCount]uint64

func readMarkers(file vfs.File) (found image) {
	for slot, offset := range slotOffsets {
		var encoded [8]byte
		_, _ = file.ReadAt(encoded[:], offset) // a short file lacks the marker
		found[slot] = binary.BigEndian.Uint64(encoded[:])
	}
	return found
}

func writeMarker(file vfs.File, slot int, marker uint64) error {
	_, err := file.WriteAt(binary.BigEndian.AppendUint64(nil, marker), slotOffsets[slot])
	return err
}

// markers lists what each slot may have: the newest flushed marker, and then the later ones. An empty list permits only 0.
type markers [slotCount][]uint64

func exactly(found image) (m markers) {
	for slot, marker := range found {
		m[slot] = []uint64{marker}
	}
	return m
}

// or returns the markers that also permit an image.
func (m markers) or(found image) markers {
	for slot, marker := range found {
		m.add(slot, marker)
	}
	return m
}

// add permits another marker in a slot. It changes no list that a copy of m shares.
func (m *markers) add(slot int, marker uint64) {
	if len(m[slot]) == 0 {
		m[slot] = []uint64{0}
	}
	m[slot] = append(slices.Clip(m[slot]), marker)
}

func (m markers) permits(found image) bool {
	for slot, marker := range found {
		isUnwritten := len(m[slot]) == 0 && marker == 0
		if !isUnwritten && !slices.Contains(m[slot], marker) {
			return false
		}
	}
	return true
}

// oldest returns the flushed markers.
func (m markers) oldest() (flushed image) {
	for slot, permitted := range m {
		if len(permitted) > 0 {
			flushed[slot] = permitted[0]
		}
	}
	return flushed
}

// isBlank reports whether no marker was flushed, so that nothing can be lost.
func (m markers) isBlank() bool { return m.oldest() == image{} }
