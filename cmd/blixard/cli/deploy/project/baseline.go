package project

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
)

// A baseline has the local files of a directory as they were when they last reached its volume.
type baseline struct {
	// Checkout identifies the machine and the directory from which the files came.
	Checkout string
	// Files are folded at Depth, which is as large as the limit of the annotation permits.
	Depth int
	Files contents
}

// storedBaseline is the JSON of a baseline.
type storedBaseline struct {
	Checkout string            `json:"checkout"`
	Depth    int               `json:"depth"`
	Heads    map[string]string `json:"files"`
	// Rests has those that are not empty. It is nil if 0.1.0 has written the baseline.
	Rests map[string]string `json:"rests,omitzero"`
}

// maxBaselineBytes is enough for some hundred files. The annotation is part of each list of volumes.
//
// The rests don't count, and at most double the size. Otherwise a baseline of 0.1.0 could outgrow the limit, and the
// new one would lack the files of other checkouts.
const maxBaselineBytes = 16 << 10

func newBaseline(root string, files contents) baseline {
	const maxDepth = 16

	b := baseline{Checkout: checkoutOf(root)}
	for b.Depth = maxDepth; ; b.Depth-- {
		b.Files = files.fold(b.Depth)
		if b.fits() { // a depth of 0 has one entry
			return b
		}
	}
}

// completeFrom replaces each unknown rest with that of the present file, if their heads are equal. Nothing shows
// whether such a file was edited, so it is not reported.
func (b baseline) completeFrom(present contents) {
	for name, recorded := range b.Files {
		if recorded.rest == unknownRest && recorded.head == present[name].head {
			b.Files[name] = present[name]
		}
	}
}

// folds reports whether an entry is at the depth where it may stand for a whole directory.
func (b baseline) folds(name string) bool {
	return name == "." || strings.Count(name, "/")+1 >= b.Depth
}

func (b baseline) fits() bool {
	stored := b.stored()
	stored.Rests = nil
	return len(stored.String()) <= maxBaselineBytes
}

func (b baseline) String() string { return b.stored().String() }

func (b baseline) stored() storedBaseline {
	stored := storedBaseline{Checkout: b.Checkout, Depth: b.Depth, Heads: map[string]string{}, Rests: map[string]string{}}
	for name, file := range b.Files {
		stored.Heads[name] = file.head
		if file.rest != "" {
			stored.Rests[name] = file.rest
		}
	}
	return stored
}

func (s storedBaseline) String() string {
	text, _ := json.Marshal(s) // all fields have plain types
	return string(text)
}

// parseBaseline reports whether a text is a baseline, and returns it.
func parseBaseline(text string) (_ baseline, isValid bool) {
	var stored storedBaseline
	if json.Unmarshal([]byte(text), &stored) != nil || stored.Depth < 0 || stored.Heads == nil {
		return baseline{}, false
	}

	b := baseline{Checkout: stored.Checkout, Depth: stored.Depth, Files: contents{}}
	for name, head := range stored.Heads {
		file := fingerprint{head: head, rest: stored.Rests[name]}
		if stored.Rests == nil {
			file.rest = unknownRest
		}
		if filepath.IsLocal(name) {
			b.Files[name] = file
		}
	}
	return b, true
}

func checkoutOf(root string) string {
	machine, _ := os.Hostname() // without it, the path alone decides
	return shortHash(machine + ":" + root)
}
