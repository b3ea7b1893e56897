package world

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/sim/seed/trace"
)

// Fingerprint identifies an event. Hash covers the effects of all earlier events, but not of this one.
type Fingerprint struct {
	Hash uint64
	At   int64
	Kind uint8
	Who  uint8 // a machine's number; 0: the world
	N    uint32
}

// fingerprintOf returns the fingerprint of the event that was just hashed.
func (w *World) fingerprintOf(e *queued) Fingerprint {
	fingerprint := Fingerprint{Hash: w.trace.Hash, At: e.at, Kind: uint8(e.kind), N: uint32(e.n)}
	if e.m != nil {
		fingerprint.Who = uint8(e.m.Index)
	}
	return fingerprint
}

func (f Fingerprint) String() string {
	who := "the world"
	if f.Who > 0 {
		who = fmt.Sprintf("n%d", f.Who)
	}
	return fmt.Sprintf("%s, %s of %s (%d)", trace.FormatTime(f.At), eventKind(f.Kind), who, f.N)
}

// CountEvent counts a fault or a notable situation in [World.Counts].
func (w *World) CountEvent(name string) { w.Counts[name]++ }

// LogEvent adds a line to the trace, but not to its hash. m is nil for the whole world.
func (w *World) LogEvent(m *Machine, what any) {
	if w.stopped {
		return
	}

	line := trace.Line{At: w.Now, Item: what}
	if m != nil {
		line.Machine = m.Name
	}
	w.trace.AddLine(line)
	Emit(w, LineLogged{line})
}

// MachineName returns the name of the machine that has or had a node id, or "". Clones share an id, as in "n2/n5".
func (w *World) MachineName(id uint64) string {
	if id == 0 {
		return ""
	}

	var names []string
	for _, m := range w.machinesByID[id] {
		names = append(names, m.Name)
	}
	return strings.Join(names, "/")
}

// describeNodeIDs returns a text such as "n1 is node 1, 9" for each machine, with all ids that the machine has had.
func (w *World) describeNodeIDs() (machines []string) {
	for _, m := range w.Machines {
		var ids []string
		for _, member := range w.Members {
			id := fmt.Sprint(member.ID)
			if member.Name != m.Name {
				id += " (named " + member.Name + ")"
			}
			if slices.Contains(w.machinesByID[member.ID], m) && !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
		if len(ids) > 0 {
			machines = append(machines, m.Name+" is node "+strings.Join(ids, ", "))
		}
	}
	return machines
}

// TraceText adds a line to the trace and to its hash.
func (w *World) TraceText(m *Machine, what string) {
	w.trace.AddString(what)
	w.LogEvent(m, what)
}

func (w *World) hashEvent(e *queued) {
	who := uint64(0)
	if e.m != nil {
		who = uint64(e.m.Index)
	}
	w.trace.AddUint(uint64(e.at))
	w.trace.AddUint(uint64(e.kind)<<32 | who<<40 | e.n)
}

// HashValue adds a number to the trace hash.
func (w *World) HashValue(x uint64) { w.trace.AddUint(x) }

// Progress returns the trace hash and the number of events so far.
func (w *World) Progress() (hash, events uint64) { return w.trace.Hash, w.trace.Events }
