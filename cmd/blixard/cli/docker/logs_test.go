package docker

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

func TestLogWriterSelectsLinesInAnyPieces(t *testing.T) {
	const log = "2026-01-01T00:00:01.000000000Z early\n2026-01-01T00:00:02.000000000Z \n2026-01-01T00:00:02.500000000Z kept\n2026-01-01T00:00:03.000000000Z late"
	for size := 1; size <= len(log); size++ {
		var out strings.Builder
		w := &LogWriter{Stdout: &out}
		if err := errors.Join(ParseTime(&w.Since, "", "2026-01-01T01:00:02+01:00"), ParseTime(&w.Until, "", "1767225603")); err != nil {
			t.Fatal(err)
		}
		for piece := range slices.Chunk([]byte(log), size) {
			w.Write(piece)
		}
		if out.String() != "\nkept\n" {
			t.Fatalf("in pieces of %d bytes: %q", size, &out)
		}
	}
}

func TestLogWriterSeparatesStreamsInAnyPieces(t *testing.T) {
	const (
		first  = "2026-01-01T00:00:01.000000000Z "
		second = "2026-01-01T00:00:02.000000000Z "
	)
	const log = first + "out\xfeerr\xffput\xfeor\n" + second + "\n" + second + "\xfelast\xff"
	for size := 1; size <= len(log); size++ {
		var stdout, stderr strings.Builder
		w := &LogWriter{Stdout: &stdout, Stderr: &stderr, Timestamps: true}
		for piece := range slices.Chunk([]byte(log), size) {
			w.Write(piece)
		}
		if stdout.String() != first+"output\n" || stderr.String() != first+"error\n"+second+"last" {
			t.Fatalf("in pieces of %d bytes: %q and %q", size, &stdout, &stderr)
		}
	}
}
