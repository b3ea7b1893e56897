package index

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/sorted"
)

// This file finds records by their labels and by a few other terms, so that no request visits all records.

// Catalog is an inverted index from terms to records. The zero value is empty.
type Catalog struct {
	keys sorted.Map[string, string] // SearchTerm.prefix, name of a record -> its key in the state
}

// Copy returns an independent copy in constant time.
func (x *Catalog) Copy() Catalog { return Catalog{x.keys.Copy()} }

// String returns all entries, for comparisons in tests.
func (x *Catalog) String() string { return fmt.Sprintf("%q %q", x.keys.Keys(), x.keys.Values()) }

// Update replaces the entries of the record old with those of now. Either may be nil.
func (x *Catalog) Update(key string, old, now proto.Message) {
	oldKind, oldName := identify(old)
	kind, newName := identify(now)
	if now == nil {
		kind = oldKind
	}
	if kind == 0 { // this type has no terms
		return
	}

	// This runs for each change of a record, so the usual case allocates nothing, and skips the terms that rarely change.
	var oldBuffer, newBuffer [4]SearchTerm
	oldTerms := appendState(oldBuffer[:0], old)
	newTerms := appendState(newBuffer[:0], now)
	if oldName != newName || !isSameConfig(old, now) {
		oldTerms = appendConfig(oldTerms, old)
		newTerms = appendConfig(newTerms, now)
	}
	if oldName == newName && slices.Equal(oldTerms, newTerms) {
		return
	}

	for _, t := range oldTerms {
		x.keys.Delete(t.prefix(kind) + oldName)
	}
	for _, t := range newTerms {
		x.keys.Set(t.prefix(kind)+newName, key)
	}
}

// Find yields the keys of the records of type M that have all terms, in the order of their names. Only names
// above after count. At least one term is required. The index may change between two keys.
//
// The lists of the terms are intersected by a leapfrog join (Veldhuizen, 2014), so the rarest term bounds the time.
func Find[M proto.Message](x *Catalog, after string, terms ...SearchTerm) iter.Seq[string] {
	var none M
	kind, _ := identify(none)
	return func(yield func(string) bool) {
		candidate := after + "\x00" // the lowest name that can still match
		matched := 0                // how many terms in a row have that name

		// The terms take turns. Each one confirms the candidate, or replaces it by its own next name.
		for i := 0; ; i = (i + 1) % len(terms) {
			name, key := x.seek(terms[i].prefix(kind), candidate)
			if key == "" {
				return
			}

			if name == candidate {
				matched++
			} else {
				candidate = name
				matched = 1
			}
			if matched < len(terms) {
				continue
			}

			if !yield(key) {
				return
			}
			candidate = name + "\x00"
			matched = 0
		}
	}
}

// seek returns the first record of a term whose name is at least from, or empty strings.
func (x *Catalog) seek(prefix, from string) (name, key string) {
	x.keys.Ascend(prefix+from, func(entry, value string) bool {
		if rest, ok := strings.CutPrefix(entry, prefix); ok {
			name = rest
			key = value
		}
		return false
	})
	return name, key
}
