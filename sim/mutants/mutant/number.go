//go:build mutants

package mutant

import (
	"fmt"
	"os"
	"strconv"
)

// Number is the generated bug that this process runs with; 0: none. See package
// sim/mutants/generator, which adds the code that asks for it.
var Number, _ = strconv.Atoi(os.Getenv("BLIXARD_BUG"))

var (
	reachedPath = os.Getenv("BLIXARD_BUG_REACHED")
	reached     [1 << 16]bool
)

// Reach records that the statement of a generated bug has run, in the file that
// BLIXARD_BUG_REACHED names.
func Reach(number int) {
	if !reached[number] {
		recordReach(number)
	}
}

func recordReach(number int) {
	reached[number] = true
	file, err := os.OpenFile(reachedPath, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil { // only the run that records has such a file
		return
	}
	fmt.Fprintln(file, number)
	_ = file.Close() // the code under test has no way to report an error
}
