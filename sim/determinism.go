package sim

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/blixard/blixard/sim/world"
)

// A seed must give the same run in every process, regardless of build flags and load. Each event
// leaves a mark, to find where two runs diverge.

func sameEvent(m, o world.Mark) bool {
	return m.At == o.At && m.Kind == o.Kind && m.Who == o.Who && m.N == o.N
}

// FindDivergence returns the last event that two runs have in common, whose effects differ. The
// event is 0 if the runs are equal.
func FindDivergence(a, b []world.Mark) (event uint64, text string) {
	for i := range max(len(a), len(b)) {
		if i < len(a) && i < len(b) && a[i] == b[i] {
			continue
		}
		at := func(list []world.Mark) string {
			if i < len(list) {
				return list[i].String()
			}
			return "nothing: the VM has ended"
		}
		before := "the beginning"
		if i > 0 {
			before = a[i-1].String()
		}
		text = fmt.Sprintf("the first %d events are the same. The last of them is\n  %s\nand what came of it differs; then came\n  %s\n  %s",
			i, before, at(a), at(b))
		if i < len(a) && i < len(b) && sameEvent(a[i], b[i]) {
			text += "\nwhich looks the same"
		}
		return uint64(max(i, 1)), text
	}
	return 0, ""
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
	n := 0
	world.Observe(s.World, func(e world.EventBegun) {
		m := e.Mark
		if n < len(marks) && marks[n] == m {
			n++
			return
		}
		_, text := FindDivergence(marks, append(marks[:n:n], m))
		s.FailRun(repeatable, "%s", text)
	})
	s.Run()
	if n < len(marks) && s.Failure == nil {
		_, text := FindDivergence(marks, marks[:n])
		s.FailRun(repeatable, "%s", text)
	}
	return s.Result()
}

// WriteMarks and ReadMarks carry marks from one process to another.
func WriteMarks(out io.Writer, marks []world.Mark) error {
	return binary.Write(out, binary.LittleEndian, marks)
}

// ReadMarks reads what WriteMarks has written.
func ReadMarks(in io.Reader) (list []world.Mark, err error) {
	for {
		var m world.Mark
		if err := binary.Read(in, binary.LittleEndian, &m); err != nil {
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return list, err
		}
		list = append(list, m)
	}
}
