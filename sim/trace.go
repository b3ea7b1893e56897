package sim

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/bits"
	"time"
)

// trace holds a hash of the whole run, and its latest lines.
type trace struct {
	hash   uint64
	events uint64
	last   [lastKept]line
	n      int
	log    io.Writer // nil: silent
}

const lastKept = 64

// line is an item of the trace, which is formatted only on demand.
type line struct {
	at   int64
	who  string
	what any // a value for describeEvent
}

func (t *trace) foldUint(x uint64) {
	t.hash = bits.RotateLeft64((t.hash^x)*0x9e3779b97f4a7c15, 29)
}

func (t *trace) foldBytes(b []byte) {
	t.foldUint(uint64(len(b)))
	for len(b) >= 8 {
		t.foldUint(binary.LittleEndian.Uint64(b))
		b = b[8:]
	}
	var last [8]byte
	copy(last[:], b)
	t.foldUint(binary.LittleEndian.Uint64(last[:]))
}

func (t *trace) foldString(s string) {
	t.foldUint(uint64(len(s)))
	for i := range len(s) {
		t.hash = (t.hash ^ uint64(s[i])) * 0x100000001b3
	}
}

// hashBytes returns the hash that the trace would have after only b.
func hashBytes(b []byte) uint64 {
	var t trace
	t.foldBytes(b)
	return t.hash
}

func (t *trace) addLine(l line) {
	t.last[t.n%lastKept] = l
	t.n++
	if t.log != nil {
		fmt.Fprintln(t.log, l)
	}
}

// lastLines returns the latest lines, oldest first.
func (t *trace) lastLines(most int) []line {
	n := min(most, lastKept, t.n)
	out := make([]line, 0, n)
	for i := t.n - n; i < t.n; i++ {
		out = append(out, t.last[i%lastKept])
	}
	return out
}

func (l line) String() string {
	return fmt.Sprintf("%12s %-4s %s", formatTime(l.at), l.who, describeEvent(l.what))
}

// formatTime formats a real time as seconds.
func formatTime(at int64) string { return fmt.Sprintf("%.6fs", time.Duration(at).Seconds()) }

// Mark identifies an event. Hash covers the effects of all earlier events, but not of this one.
type Mark struct {
	Hash uint64
	At   int64
	Kind uint8
	Who  uint8 // a machine's number; 0: the world
	N    uint32
}

// markOf returns the mark of the event that was just hashed.
func (w *World) markOf(e *event) Mark {
	m := Mark{Hash: w.trace.hash, At: e.at, Kind: uint8(e.kind), N: uint32(e.n)}
	if e.m != nil {
		m.Who = uint8(e.m.Index)
	}
	return m
}

func (m Mark) String() string {
	who := "the world"
	if m.Who > 0 {
		who = fmt.Sprintf("n%d", m.Who)
	}
	return fmt.Sprintf("%s, %s of %s (%d)", formatTime(m.At), kind(m.Kind), who, m.N)
}
