package replica

import "math/bits"

// chunkSet is a bitmap of the chunks of a volume.
type chunkSet struct {
	words []uint64
	count uint64
	next  int // the word at which takeRun continues
}

func newChunkSet(chunks uint64) chunkSet { return chunkSet{words: make([]uint64, chunks/64+1)} }

func (s *chunkSet) clear() {
	clear(s.words)
	s.count = 0
}

// add adds the chunks that overlap a range of bytes.
func (s *chunkSet) add(offset, length, chunk uint64) {
	for i := offset / chunk; i*chunk < offset+length; i++ {
		s.count += ^s.words[i/64] >> (i % 64) & 1
		s.words[i/64] |= 1 << (i % 64)
	}
}

// takeRun removes and returns at most limit consecutive chunks. The set must not be empty.
func (s *chunkSet) takeRun(limit uint64) (first, count uint64) {
	for s.words[s.next] == 0 {
		s.next = (s.next + 1) % len(s.words)
	}
	first = uint64(s.next*64 + bits.TrailingZeros64(s.words[s.next]))
	for i := first; count < limit && s.words[i/64]>>(i%64)&1 != 0; i++ {
		s.words[i/64] &^= 1 << (i % 64)
		count++
	}
	s.count -= count
	return first, count
}
