package world

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/sim/world/crashpoint"
)

// A Failpoint is a fault of a single operation: a message is lost, a build fails, a guest hangs at
// boot. In random runs, Mix has its probability. Each occurrence is recorded like any other fault,
// so the shrinker can remove it. In a script, a failpoint affects the first matching operation at or
// after its time, once.
type Failpoint struct {
	Name string
	At   Place
	For  time.Duration // how long or how late; 0 for those that have no length
	// Skip is the number of matching operations to skip at that instant. For example, only the second of
	// three simultaneous messages is lost.
	Skip int
}

// Place is where a failpoint happens: a machine, or the link from one to another.
type Place struct{ From, To Number }

// Place returns the machine as the place of a failpoint.
func (m *Machine) Place() Place { return Place{From: Number(m.Index)} }

func (p Place) String() string {
	if p.To == 0 {
		return fmt.Sprintf("n%d", p.From)
	}
	return fmt.Sprintf("n%d>n%d", p.From, p.To)
}

// FailpointNames lists all failpoints.
var FailpointNames = slices.Concat([]string{
	"Drop", "Duplicate", "Late", "ShimSlow", "ForkFails", "Deaf", "BootHangs", "BootSlow", "EarlyExit", "LateExit",
	"SlowKill", "Zombie", "Orphan", "Disconnect", "DuplicateLate", "RetryLate", "RevisionAhead",
	"BuildFails", "BuildSlow", "NixKilled", "NixFull", "NixHangs", "PauseFails", "NixCollects", "ApiHangs", "ReplyLost",
	"VolumeFull", "DiskGone", "DiskBack", "StreamSlow", "StreamBreaks", "LastPieceLost", "MirrorFull",
	"SnapshotFails", "RestoreFails", "LoadFails",
	"SharedPathWithdrawn", "SharedPathUnmounted", "ShareUnmounted",
	"Greedy", "ShareFails", "ShareLost", "TemplateDeleted", "TemplateStale", "TemplateCrash",
	"PortTaken", "PortBusy", "KillFails", "RemoveFails", "RemoveSlow", "VolumeGone", "VolumeShrinks", "VolumeBack", "ImportBreaks", "CopyGone", "SessionKilled",
	"RecordFails", "RecordLost", "RunDirLost",
	"ShimStalls", "FreezeFails", "ThawFails", "SlowFreeze",
	"AgentLosesRequest", "ContainerFails", "ContainerSick",
	"DecisionPanics", "SwitchFails", "KernelPanics", "AgentHangs", "KernelNotFetched", "KernelRejected", "KernelNotLoaded",
}, blocks.Failpoints, crashpoint.Names)

func (f Failpoint) String() string {
	s := "(" + f.Name + " " + f.At.String()
	if f.For != 0 || f.Skip != 0 {
		s += " " + f.For.String()
	}
	if f.Skip != 0 {
		s += fmt.Sprintf(" +%d", f.Skip)
	}
	return s + ")"
}

// failpoints holds the armed failpoints, and counts the operations of the current instant for Failpoint.Skip.
type failpoints struct {
	armed map[failpointKey][]armed
	seen  map[failpointKey]*instant
	// lasting counts the faults that make a failpoint affect each operation.
	lasting map[failpointKey]int
}

type failpointKey struct {
	name string
	at   Place
}

type armed struct {
	at    int64
	fault Failpoint
}

type instant struct {
	at int64
	n  int
}

// Arm makes a failpoint fire once, at its first operation at or after a time.
func (w *World) Arm(at int64, f Failpoint) {
	points := &w.failpoints
	if points.armed == nil {
		points.armed = map[failpointKey][]armed{}
	}

	key := failpointKey{f.Name, f.At}
	points.armed[key] = append(points.armed[key], armed{at, f})
	slices.SortStableFunc(points.armed[key], func(a, b armed) int {
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.fault.Skip, b.fault.Skip))
	})
}

// KeepFailing makes a failpoint affect each operation at a place, until repair is called. The failpoint must have no length.
func (w *World) KeepFailing(name string, at Place) (repair func()) {
	points := &w.failpoints
	if points.lasting == nil {
		points.lasting = map[failpointKey]int{}
	}

	key := failpointKey{name, at}
	points.lasting[key]++
	return func() {
		points.lasting[key]--
		if points.lasting[key] == 0 {
			delete(points.lasting, key)
		}
	}
}

// countPass counts an operation, and returns how many with the same key preceded it at this instant.
func (s *failpoints) countPass(k failpointKey, now int64) int {
	if s.seen == nil {
		s.seen = map[failpointKey]*instant{}
	}
	last := s.seen[k]
	if last == nil {
		last = &instant{}
		s.seen[k] = last
	}

	if last.at != now {
		*last = instant{at: now}
	}
	last.n++
	return last.n - 1
}

// DrawFailpoint reports whether the named failpoint affects the current operation, and returns its
// duration. A lasting failpoint takes precedence, and then an armed one. Without a script, the failpoint has
// probability p and a duration in [lo, hi]. A healed world has no failpoints.
func (w *World) DrawFailpoint(name string, at Place, p float64, lo, hi time.Duration) (time.Duration, bool) {
	// No FailpointFired is emitted, because a transcript has the lasting fault, and must not also arm each failure.
	if w.failpoints.lasting[failpointKey{name, at}] > 0 {
		w.CountEvent(name)
		return 0, true
	}

	hasArmed := len(w.failpoints.armed) > 0
	if w.Phase == Healed || (p <= 0 && !hasArmed) {
		return 0, false
	}

	passed := 0
	if w.Config.Record || hasArmed {
		key := failpointKey{name, at}
		passed = w.failpoints.countPass(key, w.Now)
		if fault, ok := w.failpoints.takeArmed(key, w.Now, passed); ok {
			w.CountEvent(name)
			Emit(w, FailpointFired{fault})
			return fault.For, true
		}
	}

	if w.Config.Scripted || !chance.Occurs(w.failpointRand, p) {
		return 0, false
	}
	isExcluded := w.Rates.Only != nil && !slices.Contains(w.Rates.Only, name)
	if isExcluded {
		return 0, false
	}
	if !slices.Contains(FailpointNames, name) {
		panic("sim: " + name + " is not in FailpointNames, so a transcript with it would not parse")
	}

	w.CountEvent(name)
	duration := time.Duration(chance.Uniform(w.failpointRand, lo, hi))
	Emit(w, FailpointFired{Failpoint{Name: name, At: at, For: duration, Skip: passed}})
	return duration, true
}

// takeArmed removes and returns the oldest armed failpoint that is due.
func (s *failpoints) takeArmed(k failpointKey, now int64, passed int) (Failpoint, bool) {
	queue := s.armed[k]
	if len(queue) == 0 {
		return Failpoint{}, false
	}

	oldest := queue[0]
	skipsThis := oldest.at == now && oldest.fault.Skip > passed
	if oldest.at > now || skipsThis {
		return Failpoint{}, false
	}

	s.armed[k] = queue[1:]
	return oldest.fault, true
}
