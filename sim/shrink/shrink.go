// Package shrink removes everything from a transcript that its failure doesn't need. [Reduce] first removes
// whole kinds of faults and VMs, then steps by delta debugging, then machines and settings. Finally
// it shortens and rounds the times. A candidate that breaks the same promise replaces the current
// transcript.
//
// Removing a step changes the random delays after it. So candidates with large removals are also
// tried with other seeds.
package shrink

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/seed/fieldtext"
	"github.com/blixard/blixard/sim/world"
)

// Trial runs candidates, possibly in parallel, and returns the index and result of one that breaks
// the same promise. The index is -1 if none does, or the time is up.
type Trial func([]sim.Transcript) (int, sim.Result)

// Reduce reduces a transcript while it keeps the failure in failed. width is the number of
// candidates per trial. patience is their Config.Patience: if it is shorter than the real limit, the
// caller must verify the result with that limit. When ctx ends, Reduce returns the smallest transcript so far.
func Reduce(ctx context.Context, t sim.Transcript, failed sim.Result, width int, patience time.Duration, try Trial) (sim.Transcript, sim.Result) {
	s := &shrinker{current: t, failed: failed, width: max(width, 1), patience: patience, try: try, isOver: func() bool { return ctx.Err() != nil }}
	s.runPasses()
	return s.current, s.failed
}

func (s *shrinker) runPasses() {
	s.trimAfterFailure()
	s.removeGroups(func(f fault.Fault) string { return cmp.Or(failpointName(f), fault.KindOf(f)) })
	for changed := true; changed; {
		changed = s.removeGroups(calledVM)
		changed = s.removeSteps() || changed
		changed = s.applyEdits(simplerWorlds) || changed
		changed = s.applyEdits(simplerSteps) || changed
		changed = s.applyEdits(s.shorterGaps) || changed
	}
	s.applyEdits(rounderTimes)
	s.trimAfterFailure()
}

// SameFailure reports whether two failures break the same promise and, for panics, have the same message.
func SameFailure(f *world.Failure, o *world.Failure) bool {
	if f == nil || o == nil || f.Promise != o.Promise {
		return false
	}
	return f.Promise != world.Panicked || firstLine(f.Text) == firstLine(o.Text)
}

// firstLine returns the first line of s without its digits.
func firstLine(s string) string {
	s, _, _ = strings.Cut(s, "\n")
	return strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' {
			return -1
		}
		return r
	}, s)
}

// These functions return the group of a step, for removeGroups.

func failpointName(f fault.Fault) string {
	m, _ := f.(fault.Failpoint)
	return m.Name
}

func calledVM(f fault.Fault) string {
	a, _ := f.(fault.Call)
	return a.Name
}

type shrinker struct {
	current sim.Transcript
	failed  sim.Result
	width   int
	try     Trial
	isOver  func() bool

	patience time.Duration
}

// tryCandidates adopts a candidate that still fails, and returns its index, or -1.
func (s *shrinker) tryCandidates(list []sim.Transcript) int {
	for i := range list {
		s.limitRun(&list[i])
	}
	i, r := s.try(list)
	if i >= 0 {
		s.current = list[i]
		s.failed = r
	}
	return i
}

// limitRun makes a candidate stop some time after the expected failure.
func (s *shrinker) limitRun(t *sim.Transcript) {
	t.Config.Until = 0
	t.Config.Patience = s.patience
	if f := s.failed.Failure; f.Phase != world.Healed.String() {
		t.Config.Until = f.At + f.At/4 + 20*time.Second
	}
}

// trimAfterFailure drops the steps after the failure, which needs no trial.
func (s *shrinker) trimAfterFailure() {
	f := s.failed.Failure
	s.current.Config.Until = 0
	s.current.Config.Patience = 0
	s.current = withoutSteps(s.current, func(i int) bool { return s.current.Config.Script[i].At > f.At })
	if f.Phase != world.Healed.String() {
		mix := *s.current.Config.Mix
		mix.Safety = min(mix.Safety, (f.At + time.Second).Truncate(time.Second))
		s.current.Config.Mix = &mix
	}
}

// withoutSteps returns t without the steps for which leaveOut is true.
func withoutSteps(t sim.Transcript, leaveOut func(i int) bool) sim.Transcript {
	script := []fault.Step{}
	for i, s := range t.Config.Script {
		if !leaveOut(i) {
			script = append(script, s)
		}
	}
	t.Config.Script = script
	return t
}

// removeGroups tries to remove all steps of one name together. Steps without a name stay.
func (s *shrinker) removeGroups(name func(fault.Fault) string) bool {
	var names []string
	for _, step := range s.current.Config.Script {
		if n := name(step.Fault); n != "" && !slices.Contains(names, n) {
			names = append(names, n)
		}
	}
	return s.deltaDebug(len(names), func(from, to int) (sim.Transcript, func()) {
		out := names[from:to]
		t := withoutSteps(s.current, func(i int) bool { return slices.Contains(out, name(s.current.Config.Script[i].Fault)) })
		return t, func() { names = slices.Delete(names, from, to) }
	})
}

// removeSteps tries to remove ranges of steps.
func (s *shrinker) removeSteps() bool {
	return s.deltaDebug(len(s.current.Config.Script), func(from, to int) (sim.Transcript, func()) {
		return withoutSteps(s.current, func(i int) bool { return i >= from && i < to }), func() {}
	})
}

// deltaDebug tries to remove ranges of n items: all, halves, quarters, down to single ones. without
// returns the candidate for a range, and a function to call if it is adopted.
func (s *shrinker) deltaDebug(n int, without func(from, to int) (sim.Transcript, func())) (changed bool) {
	for size := n; size > 0; size = min(size/2, n) {
		for at := 0; at < n && !s.isOver(); {
			var list []sim.Transcript
			var pieces [][2]int
			var taken []func()
			for from := at; from < n && len(pieces) < s.width; from += size {
				to := min(from+size, n)
				t, take := without(from, to)
				for _, v := range withOtherSeeds(t, n/size) {
					list = append(list, v)
					pieces = append(pieces, [2]int{from, to})
					taken = append(taken, take)
				}
			}
			i := s.tryCandidates(list)
			if i < 0 {
				at = pieces[len(pieces)-1][1]
				continue
			}
			changed = true
			taken[i]()
			at = pieces[i][0]
			n -= pieces[i][1] - pieces[i][0]
		}
	}
	return changed
}

// withOtherSeeds returns t and copies with other seeds. 1/part of the items were removed from t.
// Larger removals and shorter transcripts get more seeds.
func withOtherSeeds(t sim.Transcript, part int) []sim.Transcript {
	more := uint64(0)
	switch {
	case part <= 1:
		more = 7
	case part <= 4 || len(t.Config.Script) <= 12:
		more = 2
	}
	list := []sim.Transcript{t}
	for i := range more {
		v := t
		v.Config.Seed = chance.Scramble(t.Config.Seed+i+1) % 10_000
		list = append(list, v)
	}
	return list
}

// applyEdits adopts candidates from ways until none of them fails any more.
func (s *shrinker) applyEdits(ways func(sim.Transcript) []sim.Transcript) (changed bool) {
	for again := true; again && !s.isOver(); {
		again = false
		list := ways(s.current)
		for len(list) > 0 && !again {
			n := min(s.width, len(list))
			again = s.tryCandidates(list[:n]) >= 0
			list = list[n:]
		}
		changed = changed || again
	}
	return changed
}

// simplerWorlds returns candidates with fewer machines or simpler settings.
func simplerWorlds(t sim.Transcript) (list []sim.Transcript) {
	add := func(change func(*sim.Config, *sim.Mix)) {
		v := t
		m := *t.Config.Mix
		v.Config.Mix = &m
		v.Config.Settings = proto.CloneOf(t.Config.Settings)
		change(&v.Config, &m)
		if v.String() != t.String() {
			list = append(list, v)
		}
	}
	plain := sim.CalmMix()
	add(func(c *sim.Config, _ *sim.Mix) { c.Hosts = 0 })
	add(func(c *sim.Config, _ *sim.Mix) { c.Hosts = max(0, c.Hosts-1) })
	add(func(c *sim.Config, _ *sim.Mix) { c.Servers = min(c.Servers, 3) })
	add(func(c *sim.Config, _ *sim.Mix) { c.Servers = 1 })
	add(func(c *sim.Config, _ *sim.Mix) { c.Settings = sim.StandardSettings() })
	add(func(_ *sim.Config, m *sim.Mix) { m.Clients, m.Names = clientsAndNames(t) })
	add(func(c *sim.Config, m *sim.Mix) {
		was := *m
		*m = plain
		m.Safety = was.Safety
		m.Clients = was.Clients
		m.Names = was.Names
		m.Quorum = was.Quorum
		m.Drill = was.Drill
	})
	add(func(_ *sim.Config, m *sim.Mix) { m.Latency = plain.Latency })
	add(func(_ *sim.Config, m *sim.Mix) { m.Small = false })
	add(func(_ *sim.Config, m *sim.Mix) { m.Quorum = 0 })
	add(func(_ *sim.Config, m *sim.Mix) { m.Drill = "" })
	add(func(_ *sim.Config, m *sim.Mix) { m.Safety = (m.Safety / 2).Truncate(time.Second) })
	add(func(_ *sim.Config, m *sim.Mix) { m.Safety = (m.Safety * 9 / 10).Truncate(time.Second) })
	return list
}

// clientsAndNames returns how many clients and VM names the script needs.
func clientsAndNames(t sim.Transcript) (clients, names int) {
	for _, s := range t.Config.Script {
		if a, ok := s.Fault.(fault.Call); ok {
			clients = max(clients, a.Client)
			if n, err := strconv.Atoi(strings.TrimPrefix(a.Name, "vm")); err == nil {
				names = max(names, n+1)
			}
		}
	}
	return clients, names
}

// simplerSteps returns candidates with one simplified step each.
func simplerSteps(t sim.Transcript) (list []sim.Transcript) {
	for i, s := range t.Config.Script {
		for _, f := range simplerFaults(s.Fault) {
			v := t
			v.Config.Script = slices.Clone(t.Config.Script)
			v.Config.Script[i].Fault = f
			list = append(list, v)
		}
	}
	return list
}

// simplerFaults returns variants of f with a simpler spec, or half of a duration.
func simplerFaults(f fault.Fault) (list []fault.Fault) {
	if a, ok := f.(fault.Call); ok {
		return simplerCalls(a)
	}
	v := reflect.New(reflect.TypeOf(f)).Elem()
	v.Set(reflect.ValueOf(f))
	for i := range v.NumField() {
		d, ok := v.Field(i).Interface().(time.Duration)
		if half := (d / 2).Truncate(time.Second); ok && half >= time.Second {
			v.Field(i).SetInt(int64(half))
			list = append(list, v.Interface().(fault.Fault))
			v.Field(i).SetInt(int64(d))
		}
	}
	return list
}

// shorterGaps returns candidates with one shorter gap between steps.
func (s *shrinker) shorterGaps(t sim.Transcript) (list []sim.Transcript) {
	const wait = time.Second
	before := s.failed.Founded
	for i, step := range t.Config.Script {
		gap := step.At - before
		before = max(before, step.At)
		for _, less := range []time.Duration{gap - wait, gap / 2} {
			if less < wait {
				break
			}
			v := t
			v.Config.Script = slices.Clone(t.Config.Script)
			for k := i; k < len(v.Config.Script); k++ {
				v.Config.Script[k].At -= less
			}
			list = append(list, v)
		}
	}
	return list
}

// rounderTimes returns candidates with rounded times, for all steps or for one.
func rounderTimes(t sim.Transcript) (list []sim.Transcript) {
	units := []time.Duration{time.Second, 100 * time.Millisecond, time.Millisecond}
	round := func(from, to int) {
		for _, unit := range units {
			v := t
			v.Config.Script = slices.Clone(t.Config.Script)
			for i := from; i < to; i++ {
				s := v.Config.Script[i]
				v.Config.Script[i] = fault.Step{At: s.At.Round(unit), Fault: roundDurations(s.Fault, unit)}
			}
			slices.SortStableFunc(v.Config.Script, func(a, b fault.Step) int { return cmp.Compare(a.At, b.At) })
			if fmt.Sprint(v.Config.Script[from:to]) == fmt.Sprint(t.Config.Script[from:to]) {
				return // it is as round as that already
			}
			list = append(list, v)
		}
	}
	round(0, len(t.Config.Script))
	for i := range t.Config.Script {
		round(i, i+1)
	}
	return list
}

// roundDurations returns f with its durations rounded to unit.
func roundDurations(f fault.Fault, unit time.Duration) fault.Fault {
	v := reflect.New(reflect.TypeOf(f)).Elem()
	v.Set(reflect.ValueOf(f))
	for i := range v.NumField() {
		if d, ok := v.Field(i).Interface().(time.Duration); ok && d.Round(unit) != 0 {
			v.Field(i).SetInt(int64(d.Round(unit)))
		}
	}
	return v.Interface().(fault.Fault)
}

// simplerCalls returns copies of a with the plain spec, or with one field less. An Update keeps
// the field of client.MarkSpec, because an update without a change behaves differently.
func simplerCalls(a fault.Call) (list []fault.Fault) {
	if a.Spec == nil {
		return nil
	}
	const mark = "cpu_shares="
	fields := fieldtext.FromMessage(a.Spec, client.PlainVM())
	kept := []string(nil)
	if i := slices.IndexFunc(fields, func(w string) bool { return strings.HasPrefix(w, mark) }); i >= 0 && a.Verb == client.Update {
		kept = []string{fields[i]}
		fields = slices.Delete(fields, i, i+1)
	}
	with := func(fields []string, more ...string) {
		b := a
		b.Spec = client.PlainVM()
		if fieldtext.SetMessage(b.Spec, append(fields, more...)) == nil {
			list = append(list, b)
		}
	}
	if len(fields) > 0 {
		with(nil, kept...)
	}
	for i := range fields {
		if len(fields) > 1 {
			with(slices.Delete(slices.Clone(fields), i, i+1), kept...)
		}
	}
	return list
}
