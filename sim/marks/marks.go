// Package marks lists the situations that the product marks (package vmm/mark), and steers a soak towards the rare ones.
//
// A mark that no run reaches is cold: a bug behind it can't be found, whatever the coverage of statements says.
//
// A run that has reached a rare mark is a better start than a new seed. A [Corpus] keeps such runs, and repeats them with
// other choices after the mark, as a fuzzer does with its inputs (Lemieux and Sen, "FairFuzz", ASE 2018).
package marks

import (
	_ "embed"
	"strings"
)

//go:embed all.txt
var all string

// All returns the names of all marks, sorted. After a change of marks, run: go test ./sim/marks -rewrite.
func All() []string { return strings.Split(strings.TrimSpace(all), "\n") }
