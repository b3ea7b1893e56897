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

func (ck *logsChecker) onDurableEntry(w *env, machine *world.Machine, storage *disk.Disk, key, value []byte) {
	at := logAt{binary.BigEndian.Uint64(key), termOf(value)}
	entry := logEntry{hash: trace.HashBytes(value), who: machine.Name}
	if previous := storage.Get(core.Log, logKey(at.index-1)); previous != nil {
		entry.before = termOf(previous)
	}

	old, ok := ck.at[at]
	if !ok {
		ck.at[at] = entry
		return
	}

	w.checks["logs"]++
	knowsBothPredecessors := old.before != 0 && entry.before != 0
	switch {
	case old.hash != entry.hash:
		w.FailRun("logs match", "entry %d of term %d is one thing on %s and another on %s", at.index, at.term, old.who, entry.who)
	case knowsBothPredecessors && old.before != entry.before:
		w.FailRun("logs match", "entry %d of term %d follows on term %d on %s and on term %d on %s",
			at.index, at.term, old.before, old.who, entry.before, entry.who)
	case old.before == 0: // this disk may have the predecessor
		ck.at[at] = entry
	}
}

// logKey returns the key of an entry in the table core.Log.
func logKey(index uint64) []byte { return binary.BigEndian.AppendUint64(nil, index) }

// termOf reads an entry's term out of its encoding.
func termOf(entry []byte) uint64 { return varintField(entry, entryTerm) }

// varintField returns a number of an encoded message, or 0.
func varintField(message []byte, field protowire.Number) uint64 {
	for {
		number, _, size := protowire.ConsumeField(message)
		if size < 0 {
			return 0
		}
		if number == field {
			value, _ := protowire.ConsumeVarint(message[protowire.SizeTag(number):])
			return value
		}
		message = message[size:]
	}
}
