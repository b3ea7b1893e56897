package sorted

import (
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// keyCount is enough for trees of several levels.
const keyCount = 3000

// twins are a Map and a map of Go that get the same changes.
type twins struct {
	*testing.T
	tree  *Map[int, int]
	plain map[int]int
}

// A map grows and shrinks twice. Its copies change too, and none may affect another.
func TestMapAndItsCopiesMatchPlainMaps(t *testing.T) {
	orders := map[string]func([]int){
		"random":    func([]int) {},
		"ascending": slices.Sort[[]int],
		"descending": func(keys []int) {
			slices.Sort(keys)
			slices.Reverse(keys)
		},
	}
	for name, arrange := range orders {
		t.Run(name, func(t *testing.T) {
			r := rand.New(rand.NewPCG(1, 2))
			first := twins{t, &Map[int, int]{}, map[int]int{}}
			first.check(r)
			copies := []twins{first.fork()}

			for _, adds := range []bool{true, false, true, false} {
				keys := r.Perm(keyCount)
				arrange(keys)
				for _, key := range keys {
					first.change(key, r.Int(), adds)
					copies[r.IntN(len(copies))].change(r.IntN(keyCount), r.Int(), r.IntN(2) == 0)
					if r.IntN(200) == 0 {
						first.check(r)
						copies = append(copies, first.fork())
					}
				}
				first.check(r)
			}

			for _, copied := range copies {
				copied.check(r)
			}
		})
	}
}

func (w twins) fork() twins { return twins{w.T, new(w.tree.Copy()), maps.Clone(w.plain)} }

// change sets or deletes a key.
func (w twins) change(key, value int, adds bool) {
	want, wantExists := w.plain[key]
	got, exists := w.tree.Get(key)
	if got != want || exists != wantExists {
		w.Fatalf("Get(%d) = %d, %t, want %d, %t", key, got, exists, want, wantExists)
	}

	if adds {
		got, exists = w.tree.Set(key, value)
		w.plain[key] = value
	} else {
		got, exists = w.tree.Delete(key)
		delete(w.plain, key)
	}
	if got != want || exists != wantExists {
		w.Fatalf("the change of %d returns %d, %t, want %d, %t", key, got, exists, want, wantExists)
	}
}

// check compares all entries and some ranges.
func (w twins) check(r *rand.Rand) {
	keys := slices.Sorted(maps.Keys(w.plain))
	if !slices.Equal(w.tree.Keys(), keys) || w.tree.Len() != len(keys) {
		w.Fatalf("got the %d keys %v, want %v", w.tree.Len(), w.tree.Keys(), keys)
	}
	for i, value := range w.tree.Values() {
		if value != w.plain[keys[i]] {
			w.Fatalf("the key %d has the wrong value", keys[i])
		}
	}
	if key, value, exists := w.tree.Min(); exists != (len(keys) > 0) || value != w.plain[key] {
		w.Fatalf("Min() = %d, %d, %t", key, value, exists)
	}

	for range 20 {
		from := r.IntN(keyCount)
		below, _ := slices.BinarySearch(keys, from)
		if got := w.tree.Count(from, keyCount); got != len(keys)-below {
			w.Fatalf("got %d keys from %d on, want %d", got, from, len(keys)-below)
		}
		w.checkBeginning(func(yield func(int, int) bool) { w.tree.Ascend(from, yield) }, keys[below:])

		atMost, _ := slices.BinarySearch(keys, from+1)
		backward := slices.Clone(keys[:atMost])
		slices.Reverse(backward)
		w.checkBeginning(func(yield func(int, int) bool) { w.tree.Descend(from, yield) }, backward)
	}
}

// checkBeginning compares the entries of a few leaves, and then ends the iteration.
func (w twins) checkBeginning(entries iter.Seq2[int, int], keys []int) {
	const limit = 200
	var got []int
	for key, value := range entries {
		if value != w.plain[key] {
			w.Fatalf("the key %d has the wrong value", key)
		}
		got = append(got, key)
		if len(got) == limit {
			break
		}
	}

	if want := keys[:min(len(keys), limit)]; !slices.Equal(got, want) {
		w.Fatalf("got the keys %v, want %v", got, want)
	}
}
