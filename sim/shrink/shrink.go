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
// candidates per trial. convergenceTimeout is their Config.ConvergenceTimeout: if it is shorter than the real limit, the
// caller must verify the result with that limit. When ctx ends, Reduce returns the smallest transcript so far.
func Reduce(ctx context.Context, t sim.Transcript, failed sim.Result, width int, convergenceTimeout time.Duration, try Trial) (sim.Transcript, sim.Result) {
	s := &shrinker{
		current:            t,
		failed:             failed,
		width:              max(width, 1),
		convergenceTimeout: convergenceTimeout,
		try:                try,
		isOver:             func() bool { return ctx.Err() != nil },
	}
	s.runPasses()
	return s.current, s.failed
}

func (s *shrinker) runPasses() {
	s.trimAfterFailure()
	s.removeGroups(kindOrFailpoint)

	// One reduction may allow another, so all passes repeat until none has an effect.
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

func kindOrFailpoint(f fault.Fault) string {
	if failpoint, ok := f.(fault.Failpoint); ok {
		return failpoint.Name
	}
	return fault.KindOf(f)
}

func calledVM(f fault.Fault) string {
	call, _ := f.(fault.Call)
	return call.Name
}

type shrinker struct {
	current sim.Transcript // the smallest so far
	failed  sim.Result     // the result of current

	width              int
	convergenceTimeout time.Duration
	try                Trial
	isOver             func() bool
}

// tryCandidates adopts a candidate that still fails, and returns its index, or -1.
func (s *shrinker) tryCandidates(candidates []sim.Transcript) int {
	for i := range candidates {
		s.limitRun(&candidates[i])
	}

	i, result := s.try(candidates)
	if i >= 0 {
		s.current = candidates[i]
		s.failed = result
	}
	return i
}

// limitRun makes a candidate stop some time after the expected failure.
func (s *shrinker) limitRun(t *sim.Transcript) {
	t.Config.Until = 0
	t.Config.ConvergenceTimeout = s.convergenceTimeout
	if f := s.failed.Failure; f.Phase != world.Healed.String() {
		t.Config.Until = f.At + f.At/4 + 20*time.Second
	}
}

// trimAfterFailure drops the steps after the failure, which needs no trial.
func (s *shrinker) trimAfterFailure() {
	failure := s.failed.Failure
	s.current.Config.Until = 0
	s.current.Config.ConvergenceTimeout = 0
	s.current = withoutSteps(s.current, func(i int) bool { return s.current.Config.Script[i].At > failure.At })

	if failure.Phase != world.Healed.String() {
		mix := *s.current.Config.Mix
		mix.Safety = min(mix.Safety, (failure.At + time.Second).Truncate(time.Second))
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

// removeGroups tries to remove all steps of one group together. Steps whose group is "" stay.
func (s *shrinker) removeGroups(groupOf func(fault.Fault) string) bool {
	var groups []string
	for _, step := range s.current.Config.Script {
		if group := groupOf(step.Fault); group != "" && !slices.Contains(groups, group) {
			groups = append(groups, group)
		}
	}

	without := func(r itemRange) sim.Transcript {
		return withoutSteps(s.current, func(i int) bool {
			group := groupOf(s.current.Config.Script[i].Fault)
			return slices.Contains(groups[r.from:r.to], group)
		})
	}
	onRemoved := func(r itemRange) { groups = slices.Delete(groups, r.from, r.to) }
	return s.deltaDebug(len(groups), without, onRemoved)
}

// removeSteps tries to remove ranges of steps.
func (s *shrinker) removeSteps() bool {
	without := func(r itemRange) sim.Transcript {
		return withoutSteps(s.current, func(i int) bool { return r.from <= i && i < r.to })
	}
	return s.deltaDebug(len(s.current.Config.Script), without, func(itemRange) {})
}

// itemRange is the half-open range [from, to) of steps or groups.
type itemRange struct{ from, to int }

// deltaDebug tries to remove ranges of items: all, halves, quarters, down to single ones. without
// returns the candidate for a range, and onRemoved is called if that candidate is adopted.
func (s *shrinker) deltaDebug(items int, without func(itemRange) sim.Transcript, onRemoved func(itemRange)) (changed bool) {
	for size := items; size > 0; size = min(size/2, items) {
		next := 0
		for next < items && !s.isOver() {
			// One trial covers as many ranges as its width allows.
			var candidates []sim.Transcript
			var ranges []itemRange // of each candidate
			for from := next; from < items && len(candidates) < s.width; from += size {
				r := itemRange{from: from, to: min(from+size, items)}
				for _, candidate := range withOtherSeeds(without(r), items/size) {
					candidates = append(candidates, candidate)
					ranges = append(ranges, r)
				}
			}

			adopted := s.tryCandidates(candidates)
			if adopted < 0 {
				next = ranges[len(ranges)-1].to
				continue
			}

			// The items after the removed range have moved to its beginning.
			removed := ranges[adopted]
			onRemoved(removed)
			next = removed.from
			items -= removed.to - removed.from
			changed = true
		}
	}
	return changed
}

// withOtherSeeds returns t and copies with other seeds. 1/part of the items were removed from t.
// Larger removals and shorter transcripts get more seeds.
func withOtherSeeds(t sim.Transcript, part int) []sim.Transcript {
	var otherSeeds uint64
	switch {
	case part <= 1:
		otherSeeds = 7
	case part <= 4 || len(t.Config.Script) <= 12:
		otherSeeds = 2
	}

	list := []sim.Transcript{t}
	for i := range otherSeeds {
		candidate := t
		candidate.Config.Seed = chance.Scramble(t.Config.Seed+i+1) % 10_000
		list = append(list, candidate)
	}
	return list
}

// applyEdits adopts candidates from edit until none of them fails any more.
func (s *shrinker) applyEdits(edit func(sim.Transcript) []sim.Transcript) (changed bool) {
	for !s.isOver() && s.adoptAny(edit(s.current)) {
		changed = true
	}
	return changed
}

// adoptAny tries any number of candidates, and reports whether one was adopted.
func (s *shrinker) adoptAny(candidates []sim.Transcript) bool {
	for batch := range slices.Chunk(candidates, s.width) {
		if s.tryCandidates(batch) >= 0 {
			return true
		}
	}
	return false
}

// simplerWorlds returns candidates with fewer machines or simpler settings.
func simplerWorlds(t sim.Transcript) (list []sim.Transcript) {
	add := func(change func(*sim.Config, *sim.Mix)) {
		candidate := t
		mix := *t.Config.Mix
		candidate.Config.Mix = &mix
		candidate.Config.Settings = proto.CloneOf(t.Config.Settings)

		change(&candidate.Config, &mix)
		if candidate.String() != t.String() {
			list = append(list, candidate)
		}
	}

	add(func(c *sim.Config, _ *sim.Mix) { c.Hosts = 0 })
	add(func(c *sim.Config, _ *sim.Mix) { c.Hosts = max(0, c.Hosts-1) })
	add(func(c *sim.Config, _ *sim.Mix) { c.Servers = min(c.Servers, 3) })
	add(func(c *sim.Config, _ *sim.Mix) { c.Servers = 1 })
	add(func(c *sim.Config, _ *sim.Mix) { c.Settings = sim.StandardSettings() })
	add(func(_ *sim.Config, m *sim.Mix) { m.Clients, m.Names = clientsAndNames(t) })

	add(func(_ *sim.Config, m *sim.Mix) { *m = calmMixLike(m) })
	add(func(_ *sim.Config, m *sim.Mix) { m.Latency = sim.CalmMix().Latency })
	add(func(_ *sim.Config, m *sim.Mix) { m.Small = false })
	add(func(_ *sim.Config, m *sim.Mix) { m.Quorum = 0 })
	add(func(_ *sim.Config, m *sim.Mix) { m.Drill = "" })
	add(func(_ *sim.Config, m *sim.Mix) { m.Safety = (m.Safety / 2).Truncate(time.Second) })
	add(func(_ *sim.Config, m *sim.Mix) { m.Safety = (m.Safety * 9 / 10).Truncate(time.Second) })
	return list
}

// calmMixLike returns the calm mix with the clients and the phases of original.
func calmMixLike(original *sim.Mix) sim.Mix {
	mix := sim.CalmMix()
	mix.Safety = original.Safety
	mix.Clients = original.Clients
	mix.Names = original.Names
	mix.Quorum = original.Quorum
	mix.Drill = original.Drill
	return mix
}

// clientsAndNames returns how many clients and VM names the script needs.
func clientsAndNames(t sim.Transcript) (clients, names int) {
	for _, step := range t.Config.Script {
		call, ok := step.Fault.(fault.Call)
		if !ok {
			continue
		}

		clients = max(clients, call.Client)
		if n, err := strconv.Atoi(strings.TrimPrefix(call.Name, "vm")); err == nil {
			names = max(names, n+1)
		}
	}
	return clients, names
}

// withOwnScript returns a copy of t whose steps can be changed.
func withOwnScript(t sim.Transcript) sim.Transcript {
	t.Config.Script = slices.Clone(t.Config.Script)
	return t
}

// simplerSteps returns candidates with one simplified step each.
func simplerSteps(t sim.Transcript) (list []sim.Transcript) {
	for i, step := range t.Config.Script {
		for _, simpler := range simplerFaults(step.Fault) {
			candidate := withOwnScript(t)
			candidate.Config.Script[i].Fault = simpler
			list = append(list, candidate)
		}
	}
	return list
}

// simplerFaults returns variants of f with a simpler spec, or half of a duration.
func simplerFaults(f fault.Fault) (list []fault.Fault) {
	if call, ok := f.(fault.Call); ok {
		return simplerCalls(call)
	}

	original := reflect.ValueOf(f)
	for i := range original.NumField() {
		duration, ok := original.Field(i).Interface().(time.Duration)
		half := (duration / 2).Truncate(time.Second)
		if !ok || half < time.Second {
			continue
		}

		variant := settableCopy(f)
		variant.Field(i).SetInt(int64(half))
		list = append(list, variant.Interface().(fault.Fault))
	}
	return list
}

// settableCopy returns a copy of the struct f whose fields can be set.
func settableCopy(f fault.Fault) reflect.Value {
	value := reflect.New(reflect.TypeOf(f)).Elem()
	value.Set(reflect.ValueOf(f))
	return value
}

// shorterGaps returns candidates with one shorter gap between steps.
func (s *shrinker) shorterGaps(t sim.Transcript) (list []sim.Transcript) {
	const least = time.Second // of a gap, and of the time that a candidate saves

	previous := s.failed.Formed
	for i, step := range t.Config.Script {
		gap := step.At - previous
		previous = max(previous, step.At)

		for _, saved := range []time.Duration{gap - least, gap / 2} {
			if saved < least {
				break
			}
			candidate := withOwnScript(t)
			for later := i; later < len(candidate.Config.Script); later++ {
				candidate.Config.Script[later].At -= saved
			}
			list = append(list, candidate)
		}
	}
	return list
}

// rounderTimes returns candidates with rounded times, for all steps or for one.
func rounderTimes(t sim.Transcript) []sim.Transcript {
	list := roundSteps(t, 0, len(t.Config.Script))
	for i := range t.Config.Script {
		list = append(list, roundSteps(t, i, i+1)...)
	}
	return list
}

// roundSteps returns candidates in which the steps [from, to) are rounded, to the largest unit first.
func roundSteps(t sim.Transcript, from, to int) (list []sim.Transcript) {
	for _, unit := range []time.Duration{time.Second, 100 * time.Millisecond, time.Millisecond} {
		candidate := withOwnScript(t)
		script := candidate.Config.Script
		for i := from; i < to; i++ {
			script[i].At = script[i].At.Round(unit)
			script[i].Fault = roundDurations(script[i].Fault, unit)
		}
		slices.SortStableFunc(script, func(a, b fault.Step) int { return cmp.Compare(a.At, b.At) })

		isRoundAlready := fmt.Sprint(script[from:to]) == fmt.Sprint(t.Config.Script[from:to])
		if isRoundAlready {
			break
		}
		list = append(list, candidate)
	}
	return list
}

// roundDurations returns f with its durations rounded to unit, except those that would become 0.
func roundDurations(f fault.Fault, unit time.Duration) fault.Fault {
	rounded := settableCopy(f)
	for i := range rounded.NumField() {
		field := rounded.Field(i)
		if d, ok := field.Interface().(time.Duration); ok && d.Round(unit) != 0 {
			field.SetInt(int64(d.Round(unit)))
		}
	}
	return rounded.Interface().(fault.Fault)
}

// simplerCalls returns copies of call with the plain spec, or with one field less.
func simplerCalls(call fault.Call) (list []fault.Fault) {
	if call.Spec == nil {
		return nil
	}
	fields := fieldtext.FromMessage(call.Spec, client.PlainVM())

	// An Update keeps the field of client.MarkSpec, because an update without a change behaves differently.
	var kept []string
	mark := slices.IndexFunc(fields, func(pair string) bool { return strings.HasPrefix(pair, "cpu_shares=") })
	if mark >= 0 && call.Verb == client.Update {
		kept = []string{fields[mark]}
		fields = slices.Delete(fields, mark, mark+1)
	}

	addWith := func(pairs []string) {
		variant := call
		variant.Spec = client.PlainVM()
		if err := fieldtext.SetMessage(variant.Spec, pairs); err == nil {
			list = append(list, variant)
		}
	}
	if len(fields) > 0 {
		addWith(kept)
	}
	if len(fields) > 1 {
		for i := range fields {
			addWith(slices.Concat(fields[:i], fields[i+1:], kept))
		}
	}
	return list
}
