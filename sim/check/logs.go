package check

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/disk"
)

// logsChecker checks Raft's log matching on the durable entries of all disks. Two logs that share an
// index and term must be equal up to that entry.
//
// By induction, it suffices to compare the entry and the term of its predecessor.
type logsChecker struct {
	at map[logAt]logEntry
}

type logAt struct{ index, term uint64 }

type logEntry struct {
	hash   uint64
	before uint64 // term of the previous entry; 0 if it was compacted
	who    string
}

func (ck *logsChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.at = map[logAt]logEntry{} })
	on(w, func(e world.EntryStored) { ck.onDurableEntry(w, e.Machine, e.Disk, e.Key, e.Value) })
}

func (ck *logsChecker) onDurableEntry(w *env, m *world.Machine, d *disk.Disk, key, value []byte) {
	at := logAt{binary.BigEndian.Uint64(key), termOf(value)}
	e := logEntry{hash: trace.HashBytes(value), who: m.Name}
	if b := d.Get(core.Log, binary.BigEndian.AppendUint64(nil, at.index-1)); b != nil {
		e.before = termOf(b)
	}
	old, ok := ck.at[at]
	if !ok {
		ck.at[at] = e
		w.used.AddEntry(value)
		return
	}
	w.checks["logs"]++
	switch {
	case old.hash != e.hash:
		w.FailRun("logs match", "entry %d of term %d is one thing on %s and another on %s", at.index, at.term, old.who, e.who)
	case old.before != e.before && old.before != 0 && e.before != 0:
		w.FailRun("logs match", "entry %d of term %d follows on term %d on %s and on term %d on %s", at.index, at.term, old.before, old.who, e.before, e.who)
	case old.before == 0:
		ck.at[at] = e
	}
}

// termOf reads an entry's term out of its encoding.
func termOf(entry []byte) uint64 { return varintField(entry, 2) }

// varintField returns a number of an encoded message, or 0.
func varintField(message []byte, field protowire.Number) uint64 {
	for {
		n, _, size := protowire.ConsumeField(message)
		if size < 0 {
			return 0
		}
		if n == field {
			value, _ := protowire.ConsumeVarint(message[protowire.SizeTag(n):])
			return value
		}
		message = message[size:]
	}
}
