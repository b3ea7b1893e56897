package placement

import "hash/crc32"

// labelSketch describes the labels of some hosts. Each key has a Bloom filter of its own for its values, so a label that
// differs on each host hides no other. The sketch keeps the keys with the highest hashes (a bottom-k sketch; Cohen and
// Kaplan, 2007), in descending order. Unused words are zero.
type labelSketch [8]labelWord

type labelWord struct{ key, values uint32 }

func sketchOf(labels map[string]string) (s labelSketch) {
	// any order: include is commutative
	for key, value := range labels {
		if value != "" { // a missing label equals ""
			bits := mix(uint64(crc32.ChecksumIEEE([]byte(value))))
			s.include(&labelSketch{{crc32.ChecksumIEEE([]byte(key)) | 1, 1<<(bits%32) | 1<<(bits>>5%32) | 1<<(bits>>10%32)}})
		}
	}
	return s
}

// include adds the labels of o to s.
func (s *labelSketch) include(o *labelSketch) {
	i := 0
	for _, w := range o {
		for i < len(s) && s[i].key > w.key {
			i++
		}
		if i == len(s) || w.key == 0 {
			return
		}
		if s[i].key != w.key {
			copy(s[i+1:], s[i:])
			s[i] = w
		}
		s[i].values |= w.values
	}
}

// covers reports whether each label of o may be among those of s.
func (s *labelSketch) covers(o *labelSketch) bool {
	i := 0
	for _, w := range o {
		for i < len(s) && s[i].key > w.key {
			i++
		}
		if i == len(s) || w.key == 0 { // s may have dropped the remaining keys
			return true
		}
		if s[i].key != w.key || w.values&^s[i].values != 0 {
			return false
		}
	}
	return true
}
