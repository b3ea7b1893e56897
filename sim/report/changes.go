package report

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world"
)

// The limits of a history. Older lines are dropped.
const (
	maxSubjects = 4
	maxEntries  = 15 // of each subject
	maxRequests = 5  // of each subject, even if they are older than its latest entries

	// A long line first loses the parts that rarely matter, and then its middle.
	maxNoisyLength = 300
	maxLineLength  = 700
	maxTitleLength = 1200 // enough for a report about a VM and its volume

	// The other records and the events of an entry are only context.
	maxContextLines  = 6
	maxContextLength = 160
)

// A subject is a record with its history.
type subject struct {
	name     string
	title    string // with its kind
	isNode   bool
	aliases  map[string]bool // the words by which a failure may name it
	machines map[int]bool    // the indexes of the machines that it has been on
	entries  []*logEntry     // that have changed it

	// Successive VMs with the same name are one subject. The numbers are positions in entries.
	firstOfUID map[string]int
	volumes    map[string]int // by name: the last entry in which a VM has held the volume
	first      int            // the earlier entries are about a VM that the failure doesn't mean

}

// hasHeld reports whether the subject is a VM that has held a volume.
func (s *subject) hasHeld(volume *subject) bool {
	last, isHeld := s.volumes[volume.name]
	return isHeld && last >= s.first
}

// skipEarlierVMs leaves out the VMs before the first one whose uid is among the words, also as a part of the name of a disk.
func (s *subject) skipEarlierVMs(words []string) {
	var starts []int
	for uid, start := range s.firstOfUID {
		hasUID := func(word string) bool { return slices.Contains(strings.Split(word, "."), uid) }
		if slices.ContainsFunc(words, hasUID) {
			starts = append(starts, start)
		}
	}
	s.first = 0
	if len(starts) > 0 {
		s.first = slices.Min(starts)
	}
}

// A history collects the changes of all records in a run, because the failure that selects among them comes last.
type history struct {
	*sim.Simulation
	subjects []*subject
	byKey    map[string]*subject
	entries  []*logEntry
	faults   []faultSpan // those that Injector.Steps lacks
}

// writeHistory repeats a failed run, and writes the latest log entries that have changed the records that its failure names,
// together with the faults of their machines. writeHistory returns the names of these records, and writes nothing without any.
func writeHistory(cfg sim.Config, out io.Writer) (names []string) {
	cfg.Log = nil
	s := sim.New(cfg)
	defer s.Close()

	h := newHistory(s)
	s.Run()
	if s.Failure == nil {
		return nil
	}
	return h.write(s.Failure.Text, out)
}

func newHistory(s *sim.Simulation) *history {
	h := &history{Simulation: s, byKey: map[string]*subject{}}
	followEntries(s.World, func(entry *logEntry) {
		h.entries = append(h.entries, entry)
		for _, change := range entry.changes {
			h.addChange(change.key, change.record, entry)
		}
	})

	world.Observe(s.World, func(e world.FailpointFired) {
		// Lost and late messages are too many to read.
		if isOnLink := e.Failpoint.At.To != 0; !isOnLink {
			nodes := []int{int(e.Failpoint.At.From)}
			h.faults = append(h.faults, faultSpan{Label: e.Failpoint.String(), From: s.Now, To: s.Now, Nodes: nodes, Failpoint: true})
		}
	})
	world.Observe(s.World, func(e world.LineLogged) {
		if text, _ := e.Line.Item.(string); strings.HasPrefix(text, "drill: ") {
			h.faults = append(h.faults, faultSpan{Label: text, From: s.Now, To: s.Now})
		}
	})
	return h
}

func (h *history) addChange(key string, record namedRecord, entry *logEntry) {
	s := h.byKey[key]
	if s == nil {
		s = &subject{aliases: map[string]bool{}, machines: map[int]bool{}, firstOfUID: map[string]int{}, volumes: map[string]int{}}
		h.byKey[key] = s
		h.subjects = append(h.subjects, s)
	}
	s.name = record.GetName()
	s.title = kindAndName(record)
	s.entries = append(s.entries, entry)

	s.aliases[s.name] = true
	if withUID, ok := record.(interface{ GetUid() string }); ok {
		s.aliases[withUID.GetUid()] = true
	}

	var nodes []uint64
	switch record := record.(type) {
	case *logv1.Node:
		s.isNode = true
		nodes = append(nodes, record.Id)
	case *logv1.VM:
		nodes = append(nodes, record.Placement.GetNodeId(), record.Migration.GetOther().GetNodeId())
		position := len(s.entries) - 1
		if _, isKnown := s.firstOfUID[record.Uid]; !isKnown {
			s.firstOfUID[record.Uid] = position
		}
		for _, hold := range record.Volumes {
			s.volumes[hold.Volume] = position
		}
	case *logv1.ClusterVolume:
		nodes = append(nodes, record.NodeId)
		for _, other := range record.Copies {
			nodes = append(nodes, other.NodeId)
		}
	case *logv1.VMSnapshot:
		nodes = append(nodes, record.NodeId)
	}
	for _, machine := range h.Machines {
		if machine.ID != 0 && slices.Contains(nodes, machine.ID) {
			s.machines[machine.Index] = true
		}
	}
}

// nameOrUID matches the words of a failure, such as vm3, vm3.data, and the 1-681 in 1-681@1.702#2.
var nameOrUID = regexp.MustCompile(`\w+([-./]\w+)*`)

// subjectsOf returns the records that a failure names, and then the volumes of these VMs, and the VMs of these volumes.
// Nearly each failure names a node, so a node counts only if there is nothing else, or if the failure calls it "the node n2".
func (h *history) subjectsOf(failure string) []*subject {
	var named []*subject
	addIf := func(matches func(*subject) bool) {
		for _, s := range h.subjects {
			if matches(s) && !slices.Contains(named, s) {
				named = append(named, s)
			}
		}
	}

	words := nameOrUID.FindAllString(failure, -1)
	for _, s := range h.subjects {
		s.skipEarlierVMs(words)
	}

	for i, word := range words {
		isCalledNode := i >= 2 && words[i-2] == "the" && words[i-1] == "node"
		addIf(func(s *subject) bool { return s.isNode == isCalledNode && s.aliases[word] })
	}
	for _, other := range named {
		addIf(func(s *subject) bool { return other.hasHeld(s) || s.hasHeld(other) })
	}
	if len(named) == 0 {
		for _, word := range words {
			addIf(func(s *subject) bool { return s.aliases[word] })
		}
	}
	return named[:min(len(named), maxSubjects)]
}

// A historyLine is an entry, a fault, or a failpoint.
type historyLine struct {
	at          int64
	text        string
	isFailpoint bool
}

// faultsOf returns the latest faults and all failpoints that have hit a machine of the subjects, or all machines, and have
// lasted until since.
func (h *history) faultsOf(subjects []*subject, since int64) []historyLine {
	all := slices.Clone(h.faults)
	for _, step := range h.Faults.Steps {
		switch step.Fault.(type) {
		case fault.Call, fault.Failpoint:
		default:
			all = append(all, newFaultSpan(step))
		}
	}

	isInvolved := func(machine int) bool {
		return slices.ContainsFunc(subjects, func(s *subject) bool { return s.machines[machine] })
	}

	var faults, failpoints []historyLine
	for _, f := range all {
		touches := len(f.Nodes) == 0 || slices.ContainsFunc(f.Nodes, isInvolved)
		switch {
		case !touches || f.To < since:
		case f.Failpoint:
			failpoints = append(failpoints, historyLine{at: f.From, text: f.Label, isFailpoint: true})
		default:
			faults = append(faults, historyLine{at: f.From, text: "FAULT " + f.Label})
		}
	}
	slices.SortStableFunc(faults, byTime)
	return slices.Concat(lastOf(faults, maxShownFaults), failpoints)
}

func byTime(a, b historyLine) int { return cmp.Compare(a.at, b.at) }

// joinFailpoints returns the lines with one line for each run of failpoints.
func joinFailpoints(lines []historyLine) (joined []historyLine) {
	start := 0 // of the current run
	for i, line := range lines {
		endsRun := i+1 == len(lines) || !lines[i+1].isFailpoint
		switch {
		case !line.isFailpoint:
			joined = append(joined, line)
			start = i + 1
		case endsRun:
			joined = append(joined, historyLine{at: lines[start].at, text: describeFailpoints(lines[start : i+1])})
		}
	}
	return joined
}

// describeFailpoints returns one line for a run, in which a repeated failpoint has a count in place of its durations.
func describeFailpoints(run []historyLine) string {
	if len(run) == 1 {
		return "failpoint " + run[0].text
	}

	var parts []string
	positions := map[string]int{} // in parts
	counts := map[string]int{}
	for _, line := range run {
		nameAndPlace := strings.Join(strings.Fields(strings.Trim(line.text, "()"))[:2], " ")
		counts[nameAndPlace]++
		if counts[nameAndPlace] == 1 {
			positions[nameAndPlace] = len(parts)
			parts = append(parts, line.text)
		} else {
			parts[positions[nameAndPlace]] = fmt.Sprintf("(%s) x %d", nameAndPlace, counts[nameAndPlace])
		}
	}
	return fmt.Sprintf("failpoints until %s: %s", trace.FormatTime(run[len(run)-1].at), strings.Join(parts, ", "))
}

// write writes the history of the records that a failure names, and returns their names.
func (h *history) write(failure string, out io.Writer) (names []string) {
	subjects := h.subjectsOf(failure)
	if len(subjects) == 0 {
		return nil
	}

	var titles []string
	var shown []*logEntry
	for _, s := range subjects {
		titles = append(titles, s.title)
		names = append(names, s.name)
		if s.isNode { // a removal as lost renames a node
			names = slices.AppendSeq(names, maps.Keys(s.aliases))
		}

		entries := s.entries[s.first:]
		shown = append(shown, lastOf(entries, maxEntries)...)

		// The reports of hosts would soon displace the request that has caused them.
		requests := slices.DeleteFunc(slices.Clone(entries), func(e *logEntry) bool { return !e.isRequest })
		shown = append(shown, lastOf(requests, maxRequests)...)
	}

	var lines []historyLine
	for _, entry := range h.entries {
		if slices.Contains(shown, entry) {
			lines = append(lines, historyLine{at: entry.at, text: h.describeEntry(entry, subjects)})
		}
	}
	lines = append(lines, h.faultsOf(subjects, slices.MinFunc(lines, byTime).at)...)
	for _, step := range h.Result().Disasters {
		lines = append(lines, historyLine{at: int64(step.At), text: "DISASTER: " + step.Text})
	}
	slices.SortStableFunc(lines, byTime)

	fmt.Fprintf(out, "the latest changes of %s, and the faults and failpoints of their machines.\n", strings.Join(titles, ", "))
	fmt.Fprintln(out, "Each log entry has its command, and below it the fields that it has set or cleared (-). Of older entries, only requests are shown:")
	for _, line := range joinFailpoints(lines) {
		fmt.Fprintf(out, "%14s %s\n", trace.FormatTime(line.at), trace.NameNodes(line.text, h.MachineName))
	}
	fmt.Fprintln(out)
	return names
}

// describeEntry returns the lines for an entry: its command, its changes of the subjects, and then its other effects.
// Those often have the cause, as when the deletion of one VM changes the volume of another.
func (h *history) describeEntry(entry *logEntry, subjects []*subject) string {
	lines := []string{shorten(dropNoise(entry.title, subjects), maxTitleLength)}
	var context []string
	for _, change := range entry.changes {
		changed := h.byKey[change.key]
		switch {
		case slices.Contains(subjects, changed):
			lines = append(lines, shorten(dropNoise(change.String(), subjects), maxLineLength))
		case !changed.isNode: // most entries change the sums of a host
			context = append(context, "also "+change.String())
		}
	}
	for _, event := range entry.events {
		words := strings.Fields(fmt.Sprintf("event %s %s %s", event.Type, event.Vm, event.Node))
		context = append(context, strings.TrimSuffix(strings.Join(words, " ")+": "+trace.ExpandMarkers(event.Message), ": "))
	}

	for i, line := range context {
		if i == maxContextLines {
			lines = append(lines, fmt.Sprintf("and %d more", len(context)-i))
			break
		}
		lines = append(lines, shorten(line, maxContextLength))
	}

	const indent = "                   " // beyond the column of the times
	return strings.Join(lines, "\n"+indent)
}
