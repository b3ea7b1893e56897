package sim

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/blixard/blixard/sim/world"
)

// A seed must give the same run in every process, regardless of build flags and load. Each event
// leaves a mark, to find where two runs diverge.

// sameEvent reports whether two marks are of the same event, whatever its effects were.
func sameEvent(a, b world.Mark) bool {
	return a.At == b.At && a.Kind == b.Kind && a.Who == b.Who && a.N == b.N
}

// FindDivergence returns the last event that two runs have in common, whose effects differ. The
// event is 0 if the runs are equal.
func FindDivergence(a, b []world.Mark) (event uint64, text string) {
	if slices.Equal(a, b) {
		return 0, ""
	}

	shorter := min(len(a), len(b))
	common := 0
	for common < shorter && a[common] == b[common] {
		common++
	}

	last := "the beginning"
	if common > 0 {
		last = a[common-1].String()
	}
	text = fmt.Sprintf("the first %d events are the same. The last of them is\n  %s\nand what came of it differs; then came\n  %s\n  %s",
		common, last, describeMark(a, common), describeMark(b, common))
	if common < shorter && sameEvent(a[common], b[common]) {
		text += "\nwhich looks the same"
	}
	return uint64(max(common, 1)), text
}

// describeMark describes event i of a run, which may have ended before.
func describeMark(marks []world.Mark, i int) string {
	if i < len(marks) {
		return marks[i].String()
	}
	return "nothing: the run has ended"
}

// Marks runs a simulation, and returns the marks of its events.
func Marks(cfg Config) (r Result, marks []world.Mark) {
	s := New(cfg)
	defer s.Close()
	world.Observe(s.World, func(e world.EventBegun) { marks = append(marks, e.Mark) })
	s.Run()
	return s.Result(), marks
}

// repeatable is the promise of determinism.
const repeatable = "the same seed gives the same run"

// RunTwice runs a world twice, and reports a difference as a failure.
func RunTwice(cfg Config) Result {
	first, marks := Marks(cfg)
	if first.Failure != nil {
		return first // more useful than a comparison
	}
	return runAgainst(cfg, marks)
}

// runAgainst runs a world, and fails at the first difference from marks.
func runAgainst(cfg Config, marks []world.Mark) Result {
	s := New(cfg)
	defer s.Close()

	matched := 0
	world.Observe(s.World, func(e world.EventBegun) {
		if matched < len(marks) && marks[matched] == e.Mark {
			matched++
			return
		}
		soFar := append(slices.Clone(marks[:matched]), e.Mark)
		_, text := FindDivergence(marks, soFar)
		s.FailRun(repeatable, "%s", text)
	})
	s.Run()

	hasEndedEarly := matched < len(marks) && s.Failure == nil
	if hasEndedEarly {
		_, text := FindDivergence(marks, marks[:matched])
		s.FailRun(repeatable, "%s", text)
	}
	return s.Result()
}

// WriteMarks writes marks for ReadMarks in another process.
func WriteMarks(out io.Writer, marks []world.Mark) error {
	return binary.Write(out, binary.LittleEndian, marks)
}

// ReadMarks reads what WriteMarks has written.
func ReadMarks(in io.Reader) ([]world.Mark, error) {
	var marks []world.Mark
	for {
		var mark world.Mark
		err := binary.Read(in, binary.LittleEndian, &mark)
		if errors.Is(err, io.EOF) {
			return marks, nil
		}
		if err != nil {
			return marks, err
		}
		marks = append(marks, mark)
	}
}
