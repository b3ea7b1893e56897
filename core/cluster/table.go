package cluster

import "github.com/blixard/blixard/core/sorted"

// recordTable is an ordered, copy-on-write map of all records. The zero value is empty.
//
// Each first letter of the keys has its own tree. So the few nodes and networks are not searched among thousands of
// events.
type recordTable ['z' - 'a' + 1]sorted.Map[string, storedRecord]

// of returns the tree with all keys that begin with the same letter as key.
func (t *recordTable) of(key string) *sorted.Map[string, storedRecord] {
	if key == "" {
		return &t[0]
	}
	letter := min(max(key[0], 'a'), 'z')
	return &t[letter-'a']
}

// Copy returns an independent copy in constant time. Copy writes to t.
func (t *recordTable) Copy() (copied recordTable) {
	for i := range t {
		copied[i] = t[i].Copy()
	}
	return copied
}

// Len returns the number of records.
func (t *recordTable) Len() (count int) {
	for i := range t {
		count += t[i].Len()
	}
	return count
}

// Scan yields all records in the order of their keys.
func (t *recordTable) Scan(yield func(string, storedRecord) bool) {
	for i := range t {
		for key, stored := range t[i].Scan {
			if !yield(key, stored) {
				return
			}
		}
	}
}
