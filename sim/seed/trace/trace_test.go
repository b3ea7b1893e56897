package trace

import (
	"strings"
	"testing"
)

func TestHashDependsOnOrderAndBoundaries(t *testing.T) {
	seen := map[uint64][]string{}
	for _, parts := range [][]string{{"ab", "c"}, {"a", "bc"}, {"c", "ab"}, {"abc"}, {"abc", ""}} {
		var trace Trace
		for _, part := range parts {
			trace.AddBytes([]byte(part))
		}
		if other := seen[trace.Hash]; other != nil {
			t.Errorf("%q and %q have the same hash", parts, other)
		}
		seen[trace.Hash] = parts
	}
}

func TestLinesArePrintedAndLatestAreKept(t *testing.T) {
	var out strings.Builder
	trace := Trace{Output: &out}
	for i := range 2 * lastKept {
		trace.AddLine(Line{At: int64(i), Machine: "n1", Item: "daemon starts"})
	}
	if n := strings.Count(out.String(), "n1   daemon starts\n"); n != 2*lastKept || trace.Hash != 0 {
		t.Errorf("%d lines are printed, and the hash is %x", n, trace.Hash)
	}
	if last := trace.LastLines(1000); len(last) != lastKept || last[0].At != lastKept {
		t.Errorf("%d lines are kept, from %v", len(last), last[0])
	}
}
