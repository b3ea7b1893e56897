package replica

import (
	"math/bits"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// chunkSet is a bitmap of the chunks of a volume. Its methods take and return ranges of bytes, and ignore what lies
// beyond the volume.
type chunkSet struct {
	size, chunk uint64   // as in Config
	words       []uint64 // nil until the first add, because most sets stay empty
	count       uint64
	next        int // the word at which takeRun continues
}

func newChunkSet(config Config) chunkSet { return chunkSet{size: config.Size, chunk: config.Chunk} }

func (s *chunkSet) isEmpty() bool { return s.count == 0 }

func (s *chunkSet) bytes() uint64 { return min(s.count*s.chunk, s.size) }

func (s *chunkSet) clear() { *s = chunkSet{size: s.size, chunk: s.chunk} }

// has reports whether the set has the chunk with a number.
func (s *chunkSet) has(i uint64) bool {
	if s.isEmpty() { // words may be nil
		return false
	}
	return s.words[i/64]&(1<<(i%64)) != 0
}

// span returns the numbers of the first chunk that overlaps a range, and of the one after the last.
func (s *chunkSet) span(offset, length uint64) (first, end uint64) {
	if offset >= s.size || length == 0 {
		return 0, 0
	}
	last := offset + min(length, s.size-offset) - 1
	return offset / s.chunk, last/s.chunk + 1
}

// add adds the chunks that overlap a range.
func (s *chunkSet) add(offset, length uint64) {
	if s.words == nil {
		s.words = make([]uint64, s.size/s.chunk/64+1)
	}

	first, end := s.span(offset, length)
	for i := first; i < end; i++ {
		if !s.has(i) {
			s.words[i/64] |= 1 << (i % 64)
			s.count++
		}
	}
}

// remove removes the chunks that overlap a range.
func (s *chunkSet) remove(offset, length uint64) {
	first, end := s.span(offset, length)
	for i := first; i < end; i++ {
		if s.has(i) {
			s.words[i/64] &^= 1 << (i % 64)
			s.count--
		}
	}
}

// addMask adds a chunk for each bit of a mask. The lowest bit stands for the chunk at offset.
func (s *chunkSet) addMask(offset, mask uint64) {
	for mask != 0 {
		lowest := uint64(bits.TrailingZeros64(mask))
		s.add(offset+lowest*s.chunk, 1)
		mask &^= 1 << lowest
	}
}

// overlaps reports whether the set has a chunk of a range.
func (s *chunkSet) overlaps(offset, length uint64) bool {
	first, end := s.span(offset, length)
	for i := first; i < end; i++ {
		if s.has(i) {
			return true
		}
	}
	return false
}

// nextOffset returns where the next takeRun begins. The set must not be empty.
func (s *chunkSet) nextOffset() uint64 {
	for s.words[s.next] == 0 {
		s.next = (s.next + 1) % len(s.words)
	}
	return uint64(s.next*64+bits.TrailingZeros64(s.words[s.next])) * s.chunk
}

// takeRun removes at most limit consecutive chunks, and returns their range. The set must not be empty.
func (s *chunkSet) takeRun(limit uint64) (offset, length uint64) {
	offset = s.nextOffset()
	first := offset / s.chunk

	end := first
	for end-first < limit {
		isInVolume := end*s.chunk < s.size
		if !isInVolume || !s.has(end) {
			break
		}
		end++
	}

	length = min(end*s.chunk, s.size) - offset
	s.remove(offset, length)
	return offset, length
}

// moveTo moves all chunks to another set.
func (s *chunkSet) moveTo(other *chunkSet) {
	for !s.isEmpty() {
		other.add(s.takeRun(s.count))
	}
}

// extents returns a list that covers the set, as UniteExtents does.
func (s *chunkSet) extents() (list []*logv1.Extent) {
	for i, word := range s.words {
		for word != 0 {
			lowest := bits.TrailingZeros64(word)
			offset := uint64(i*64+lowest) * s.chunk
			list = appendExtent(list, offset, min(s.chunk, s.size-offset))
			word &^= 1 << lowest
		}
	}
	return list
}
