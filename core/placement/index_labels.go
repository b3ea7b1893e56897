package placement

import "hash/crc32"

// labelSketch describes the labels of some hosts. Each key has a Bloom filter of its own for its values, so a label that
// differs on each host hides no other. The sketch keeps the keys with the highest hashes (a bottom-k sketch; Cohen and
// Kaplan, 2007), in descending order. Unused words are zero.
type labelSketch [8]labelWord

// labelWord has the hash of a key, which is never 0, and the Bloom filter of its values.
type labelWord struct{ key, values uint32 }

func sketchOf(labels map[string]string) (s labelSketch) {
	// any order: include is commutative
	for key, value := range labels {
		if value != "" { // a missing label equals ""
			s.include(&labelSketch{wordOf(key, value)})
		}
	}
	return s
}

// wordOf returns the word for one label. The value sets three bits, each chosen by five bits of its hash.
func wordOf(key, value string) labelWord {
	hash := mix(uint64(crc32.ChecksumIEEE([]byte(value))))
	word := labelWord{key: crc32.ChecksumIEEE([]byte(key)) | 1}
	for range 3 {
		word.values |= 1 << (hash % 32)
		hash /= 32
	}
	return word
}

// seek returns the first position from i on whose key is at most key, or len(s).
func (s *labelSketch) seek(i int, key uint32) int {
	for i < len(s) && s[i].key > key {
		i++
	}
	return i
}

// include adds the labels of other to s.
func (s *labelSketch) include(other *labelSketch) {
	i := 0
	for _, word := range other {
		i = s.seek(i, word.key)
		if i == len(s) || word.key == 0 {
			return
		}

		if s[i].key != word.key {
			copy(s[i+1:], s[i:]) // drops the lowest key
			s[i] = word
		}
		s[i].values |= word.values
	}
}

// covers reports whether each label of other may be among those of s.
func (s *labelSketch) covers(other *labelSketch) bool {
	i := 0
	for _, word := range other {
		i = s.seek(i, word.key)
		if i == len(s) || word.key == 0 { // s may have dropped the remaining keys
			return true
		}

		if s[i].key != word.key || word.values&^s[i].values != 0 {
			return false
		}
	}
	return true
}
