package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// A opFault is a fault of a single operation: a message is lost, a build fails, a guest hangs at
// boot. In random runs, Mix has its probability. Each occurrence is recorded like any other fault,
// so the shrinker can remove it. In a script, a mishap affects the first matching operation at or
// after its time, once.
type opFault struct {
	Name string
	At   place
	For  time.Duration // how long or how late; 0 for those that have no length
	// Skip is the number of matching operations to skip at that instant. For example, only the second of
	// three simultaneous messages is lost.
	Skip int
}

// place is where a mishap happens: a machine, or the link from one to another.
type place struct{ From, To N }

func (m *Machine) asPlace() place { return place{From: N(m.Index)} }

func (p place) String() string {
	if p.To == 0 {
		return fmt.Sprintf("n%d", p.From)
	}
	return fmt.Sprintf("n%d>n%d", p.From, p.To)
}

// mishapNames lists all mishaps.
var mishapNames = []string{
	"Drop", "Duplicate", "Late", "ShimSlow", "ForkFails", "Deaf", "BootHangs", "BootSlow", "EarlyExit", "LateExit",
	"SlowKill", "Zombie", "Orphan", "Disconnect", "CopyLate", "RetryLate", "RevisionAhead", "BuildFails", "BuildSlow", "NixKilled", "NixFull", "NixHangs", "PauseFails", "NixCollects", "ApiHangs", "ReplyLost", "VolumeFull", "DiskGone", "DiskBack", "StreamSlow", "StreamBreaks", "LastPieceLost", "MirrorFull", "SnapshotFails", "RestoreFails", "LoadFails", "DownloadBreaks", "UploadFull", "UploadBreaks", "AnswerLost", "Greedy", "ShareFails", "ShareLost", "BootDamaged", "BootRefused", "WarmCrash",
	"PortTaken", "PortBusy", "KillFails", "RemoveFails", "RemoveSlow", "VolumeGone", "VolumeBack", "ImportBreaks",
}

func (f opFault) String() string {
	s := "(" + f.Name + " " + f.At.String()
	if f.For != 0 || f.Skip != 0 {
		s += " " + f.For.String()
	}
	if f.Skip != 0 {
		s += fmt.Sprintf(" +%d", f.Skip)
	}
	return s + ")"
}

// mishaps holds the armed mishaps, and counts the operations of the current instant for opFault.Skip.
type mishaps struct {
	armed map[mishapKey][]armed
	seen  map[mishapKey]*instant
}

type mishapKey struct {
	name string
	at   place
}

type armed struct {
	at    int64
	fault opFault
}

type instant struct {
	at int64
	n  int
}

// armMishap makes a failpoint fire once, at its first operation at or after a time.
func (w *World) armMishap(at int64, f opFault) {
	s := &w.mishaps
	if s.armed == nil {
		s.armed = map[mishapKey][]armed{}
	}
	k := mishapKey{f.Name, f.At}
	s.armed[k] = append(s.armed[k], armed{at, f})
	slices.SortStableFunc(s.armed[k], func(a, b armed) int {
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.fault.Skip, b.fault.Skip))
	})
}

// countPass counts an operation, and returns how many with the same key preceded it at this instant.
func (s *mishaps) countPass(k mishapKey, now int64) int {
	if s.seen == nil {
		s.seen = map[mishapKey]*instant{}
	}
	i := s.seen[k]
	if i == nil {
		i = &instant{}
		s.seen[k] = i
	}
	if i.at != now {
		*i = instant{at: now}
	}
	i.n++
	return i.n - 1
}

// drawMishap reports whether the named mishap affects the current operation, and returns its
// duration. An armed mishap takes precedence. Without a script, the mishap has probability p and a
// duration in [lo, hi]. A healed world has no mishaps.
func (w *World) drawMishap(name string, at place, p float64, lo, hi time.Duration) (time.Duration, bool) {
	if w.phase == healed || p <= 0 && len(w.mishaps.armed) == 0 {
		return 0, false
	}
	k, passed := mishapKey{name, at}, 0
	if w.cfg.Record || len(w.mishaps.armed) > 0 {
		passed = w.mishaps.countPass(k, w.now)
		if f, ok := w.mishaps.takeArmed(k, w.now, passed); ok {
			w.countEvent(name)
			Emit(w, FailpointFired{f})
			return f.For, true
		}
	}
	if w.cfg.Scripted || !withChance(w.luck, p) || w.mix.Only != nil && !slices.Contains(w.mix.Only, name) {
		return 0, false
	}
	if !slices.Contains(mishapNames, name) {
		panic("sim: " + name + " is not among mishapNames: it would print and not parse")
	}
	w.countEvent(name)
	d := time.Duration(uniformDelay(w.luck, lo, hi))
	Emit(w, FailpointFired{opFault{name, at, d, passed}})
	return d, true
}

// takeArmed removes and returns the oldest armed mishap that is due.
func (s *mishaps) takeArmed(k mishapKey, now int64, passed int) (opFault, bool) {
	queue := s.armed[k]
	if len(queue) == 0 || queue[0].at > now || queue[0].at == now && queue[0].fault.Skip > passed {
		return opFault{}, false
	}
	s.armed[k] = queue[1:]
	return queue[0].fault, true
}
