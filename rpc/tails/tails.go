// Package tails has the rules by which the last output of a VM outlives its host.
//
// # The model
//
// A tail is the end of one console log, with a timestamp before each line. The VM's host sends it to one other
// node, the keeper, which has it only in memory. Nothing of this passes through the cluster's log.
//
//	host: Sender ── new output, each second ──► keeper: Store ◄── asks all Keepers ── the server of 'blixard logs'
//
// Keepers are servers, because a host may not read the logs of other hosts' VMs. An update names the position that it
// continues. A keeper that lacks this position refuses the update, and then gets the whole tail. That one rule
// covers a lost message, a restarted keeper and a new one.
//
// The package does no I/O. Package hostapi makes the calls.
package tails

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	// OutputBytes is the length of a tail without its timestamps.
	OutputBytes = 32 << 10
	// MaxBytes limits a tail with its timestamps, so a tail of very short lines has less output.
	MaxBytes = 2 * OutputBytes

	// keepersPerVM leaves a keeper if the VM runs on one of them, and two others have failed.
	keepersPerVM = 4
	// formerPlacements is how many tails of a log are kept besides the newest.
	formerPlacements = 2
)

// Tail is the end of the log that one placement of a VM has written. Its Data is never modified.
type Tail struct {
	Incarnation *logv1.Incarnation
	// Node is the name of the host.
	Node string
	Data []byte
	// Position is where the log continues on that host.
	Position string
	// SavedAt is the time of the last update, in Unix nanoseconds of the keeper.
	SavedAt int64
}

func (t Tail) isEmpty() bool { return len(t.Data) == 0 }

// Keepers returns the servers that may have the tails of a VM, the preferred one first. The order depends on the uid,
// which spreads the VMs, and a new server displaces at most one keeper.
func Keepers(uid string, servers []*logv1.Node) []*logv1.Node {
	ranks := make(map[uint64]uint64, len(servers))
	for _, server := range servers {
		sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(uid), server.Id))
		ranks[server.Id] = binary.BigEndian.Uint64(sum[:])
	}

	ranked := slices.SortedFunc(slices.Values(servers), func(a, b *logv1.Node) int { return cmp.Compare(ranks[a.Id], ranks[b.Id]) })
	return ranked[:min(len(ranked), keepersPerVM)]
}

// Select returns the newest versions among the tails of all keepers: those of the last former placements, the oldest
// first, and that of the present placement or nil. placed is nil for a VM without a host.
func Select(all []Tail, placed *logv1.Incarnation) (former []Tail, present *Tail) {
	all = slices.SortedFunc(slices.Values(all), func(a, b Tail) int {
		return cmp.Or(compare(a.Incarnation, b.Incarnation), cmp.Compare(b.SavedAt, a.SavedAt))
	})
	all = slices.CompactFunc(all, func(a, b Tail) bool { return compare(a.Incarnation, b.Incarnation) == 0 })

	for _, tail := range all {
		order := compare(tail.Incarnation, placed)
		if placed == nil || order < 0 {
			former = append(former, tail)
		} else if order == 0 {
			present = &tail
		}
	}
	former = slices.DeleteFunc(former, Tail.isEmpty)
	return former[max(len(former)-formerPlacements, 0):], present
}

func compare(a, b *logv1.Incarnation) int {
	return cmp.Or(cmp.Compare(a.GetGeneration(), b.GetGeneration()), cmp.Compare(a.GetIndex(), b.GetIndex()))
}

// Trim returns a copy of the last lines of data that have at most limit bytes of output, and twice that with their
// timestamps. The first of them is shortened if it is the only one, or if a quarter of the limit would stay unused without it.
func Trim(data []byte, limit int) []byte {
	start := len(data)
	output := 0
	for start > 0 {
		previous := bytes.LastIndexByte(data[:start-1], '\n') + 1
		line := data[previous:start]
		text := withoutStamp(line)
		room := min(limit-output, 2*limit-len(data[start:])-stampBytes)
		if hasStamp(line) && len(text) <= room {
			output += len(text)
			start = previous
			continue
		}

		isOnlyLine := start == len(data)
		switch {
		case isOnlyLine && room < limit: // the limit is too small for a timestamp
			return bytes.Clone(lastBytes(text, limit))
		case isOnlyLine, min(len(text), room) > limit/4:
			return slices.Concat(line[:len(line)-len(text)], lastBytes(text, room), data[start:])
		}
		break
	}
	return bytes.Clone(data[start:])
}

func lastBytes(data []byte, count int) []byte { return data[max(len(data)-count, 0):] }

// WithoutStamps returns a copy of data without the timestamps of its lines.
func WithoutStamps(data []byte) (output []byte) {
	for line := range bytes.Lines(data) {
		output = append(output, withoutStamp(line)...)
	}
	return output
}

const stampBytes = len("2006-01-02T15:04:05.000000000Z ")

func hasStamp(line []byte) bool {
	return len(line) >= stampBytes && bytes.HasSuffix(line[:stampBytes], []byte("Z "))
}

func withoutStamp(line []byte) []byte {
	if hasStamp(line) {
		return line[stampBytes:]
	}
	return line
}
