package sim

import (
	"encoding/binary"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/blixard/blixard/core"
)

// judgeLogs checks Raft's log matching on the durable entries of all disks. Two logs that share an
// index and term must be equal up to that entry.
//
// By induction, it suffices to compare the entry and the term of its predecessor.
type judgeLogs struct {
	at map[logAt]logEntry
}

type logAt struct{ index, term uint64 }

type logEntry struct {
	hash   uint64
	before uint64 // term of the previous entry; 0 if it was compacted
	who    string
}

func (j *judgeLogs) subscribe(w *env) {
	eachGeneration(w, func() { j.at = map[logAt]logEntry{} })
	on(w, func(e EntryStored) { j.onDurableEntry(w, e.Machine, e.Disk, e.Key, e.Value) })
}

func (j *judgeLogs) onDurableEntry(w *env, m *Machine, d *Disk, key, value []byte) {
	at := logAt{binary.BigEndian.Uint64(key), termOf(value)}
	e := logEntry{hash: hashBytes(value), who: m.Name}
	if b := d.valueOf(core.Log, binary.BigEndian.AppendUint64(nil, at.index-1)); b != nil {
		e.before = termOf(b)
	}
	old, ok := j.at[at]
	if !ok {
		j.at[at] = e
		w.used.addEntry(value)
		return
	}
	w.checks["logs"]++
	switch {
	case old.hash != e.hash:
		w.failRun("logs match", "entry %d of term %d is one thing on %s and another on %s", at.index, at.term, old.who, e.who)
	case old.before != e.before && old.before != 0 && e.before != 0:
		w.failRun("logs match", "entry %d of term %d follows on term %d on %s and on term %d on %s", at.index, at.term, old.before, old.who, e.before, e.who)
	case old.before == 0:
		j.at[at] = e
	}
}

// termOf reads an entry's term out of its encoding.
func termOf(entry []byte) (term uint64) {
	for len(entry) > 0 {
		n, kind, size := protowire.ConsumeTag(entry)
		if size < 0 {
			break
		}
		if n == 2 {
			term, _ = protowire.ConsumeVarint(entry[size:])
			return term
		}
		skip := protowire.ConsumeFieldValue(n, kind, entry[size:])
		if skip < 0 {
			break
		}
		entry = entry[size+skip:]
	}
	return term
}
