// Package trace identifies a simulated run by a hash, and keeps its latest lines for the report of a
// failure.
//
// The same seed must give the same hash in each process. So the hash and the lines must not depend on
// addresses, on the order of a map, or on protobuf's text format.
package trace

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/bits"
	"time"
)

// Trace holds a hash of the whole run, and its latest lines.
type Trace struct {
	Hash   uint64
	Events uint64
	last   [lastKept]Line // a ring
	lines  int            // how many were ever added
	Output io.Writer      // nil: silent

	// MachineName returns the name of the machine with a node id, or "". It may be nil.
	MachineName func(id uint64) string
}

const lastKept = 64

// Line is an item of the trace, which is formatted only on demand.
type Line struct {
	At      int64
	Machine string
	Item    any // a value for Describe
}

// AddUint adds a number to the hash.
func (t *Trace) AddUint(x uint64) {
	const goldenRatio = 0x9e3779b97f4a7c15 // 2^64 / φ
	t.Hash = bits.RotateLeft64((t.Hash^x)*goldenRatio, 29)
}

// AddBytes adds b and its length to the hash.
func (t *Trace) AddBytes(b []byte) {
	t.AddUint(uint64(len(b)))
	for len(b) >= 8 {
		t.AddUint(binary.LittleEndian.Uint64(b))
		b = b[8:]
	}

	var last [8]byte
	copy(last[:], b)
	t.AddUint(binary.LittleEndian.Uint64(last[:]))
}

// AddString adds s and its length to the hash.
func (t *Trace) AddString(s string) {
	const fnvPrime = 0x100000001b3
	t.AddUint(uint64(len(s)))
	for i := range len(s) {
		t.Hash = (t.Hash ^ uint64(s[i])) * fnvPrime
	}
}

// HashBytes returns the hash that the trace would have after only b.
func HashBytes(b []byte) uint64 {
	var t Trace
	t.AddBytes(b)
	return t.Hash
}

// AddLine keeps a line, and prints it if Output is set. Lines don't enter the hash.
func (t *Trace) AddLine(l Line) {
	t.last[t.lines%lastKept] = l
	t.lines++
	if t.Output != nil {
		fmt.Fprintln(t.Output, t.Format(l))
	}
}

// LastLines returns the latest lines, oldest first.
func (t *Trace) LastLines(most int) []Line {
	n := min(most, lastKept, t.lines)
	out := make([]Line, 0, n)
	for i := t.lines - n; i < t.lines; i++ {
		out = append(out, t.last[i%lastKept])
	}
	return out
}

// Format returns the text of a line, with the machine after each node id.
func (t *Trace) Format(l Line) string {
	if t.MachineName == nil {
		return l.String()
	}
	return NameNodes(l.String(), t.MachineName)
}

func (l Line) String() string {
	return fmt.Sprintf("%12s %-4s %s", FormatTime(l.At), l.Machine, Describe(l.Item))
}

// FormatTime formats a real time as seconds.
func FormatTime(at int64) string { return fmt.Sprintf("%.6fs", time.Duration(at).Seconds()) }
