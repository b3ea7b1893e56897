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
// leaves a fingerprint, to find where two runs diverge.

// sameEvent reports whether two fingerprints are of the same event, whatever its effects were.
func sameEvent(a, b world.Fingerprint) bool {
	return a.At == b.At && a.Kind == b.Kind && a.Who == b.Who && a.N == b.N
}

// FindDivergence returns the last event that two runs have in common, whose effects differ. The
// event is 0 if the runs are equal.
func FindDivergence(a, b []world.Fingerprint) (event uint64, text string) {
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
		common, last, describeFingerprint(a, common), describeFingerprint(b, common))
	if common < shorter && sameEvent(a[common], b[common]) {
		text += "\nwhich looks the same"
	}
	return uint64(max(common, 1)), text
}

// describeFingerprint describes event i of a run, which may have ended before.
func describeFingerprint(fingerprints []world.Fingerprint, i int) string {
	if i < len(fingerprints) {
		return fingerprints[i].String()
	}
	return "nothing: the run has ended"
}

// Fingerprints runs a simulation, and returns the fingerprints of its events.
func Fingerprints(cfg Config) (r Result, fingerprints []world.Fingerprint) {
	s := New(cfg)
	defer s.Close()
	world.Observe(s.World, func(e world.EventBegun) { fingerprints = append(fingerprints, e.Fingerprint) })
	s.Run()
	return s.Result(), fingerprints
}

// repeatable is the promise of determinism.
const repeatable = "the same seed gives the same run"

// RunTwice runs a world twice, and reports a difference as a failure.
func RunTwice(cfg Config) Result {
	first, fingerprints := Fingerprints(cfg)
	if first.Failure != nil {
		return first // more useful than a comparison
	}
	return runAgainst(cfg, fingerprints)
}

// runAgainst runs a world, and fails at the first difference from fingerprints.
func runAgainst(cfg Config, fingerprints []world.Fingerprint) Result {
	s := New(cfg)
	defer s.Close()

	matched := 0
	world.Observe(s.World, func(e world.EventBegun) {
		if matched < len(fingerprints) && fingerprints[matched] == e.Fingerprint {
			matched++
			return
		}
		soFar := append(slices.Clone(fingerprints[:matched]), e.Fingerprint)
		_, text := FindDivergence(fingerprints, soFar)
		s.FailRun(repeatable, "%s", text)
	})
	s.Run()

	hasEndedEarly := matched < len(fingerprints) && s.Failure == nil
	if hasEndedEarly {
		_, text := FindDivergence(fingerprints, fingerprints[:matched])
		s.FailRun(repeatable, "%s", text)
	}
	return s.Result()
}

// WriteFingerprints writes fingerprints for ReadFingerprints in another process.
func WriteFingerprints(out io.Writer, fingerprints []world.Fingerprint) error {
	return binary.Write(out, binary.LittleEndian, fingerprints)
}

// ReadFingerprints reads what WriteFingerprints has written.
func ReadFingerprints(in io.Reader) ([]world.Fingerprint, error) {
	var fingerprints []world.Fingerprint
	for {
		var fingerprint world.Fingerprint
		err := binary.Read(in, binary.LittleEndian, &fingerprint)
		if errors.Is(err, io.EOF) {
			return fingerprints, nil
		}
		if err != nil {
			return fingerprints, err
		}
		fingerprints = append(fingerprints, fingerprint)
	}
}
