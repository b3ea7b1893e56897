package report

import (
	"cmp"
	"fmt"
	"io"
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
	maxSubjects   = 4
	maxEntries    = 15 // of each subject
	maxRequests   = 5  // of each subject, even if they are older than its latest entries
	maxFailpoints = 20
	maxLineLength = 400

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
	volumes  map[string]bool // the names of those that a VM has held
	machines map[int]bool    // the indexes of the machines that it has been on
	entries  []*logEntry     // that have changed it
}

// A history collects the changes of all records in a run, because the failure that selects among them comes last.
type history struct {
	*sim.Simulation
	subjects []*subject
	byKey    map[string]*subject
	entries  []*logEntry
	faults   []faultSpan // those that Injector.Steps lacks
}

// WriteHistory repeats a failed run, and writes the latest log entries that have changed the records that its failure names,
// together with the faults of their machines. WriteHistory writes nothing if the failure names no record.
func WriteHistory(cfg sim.Config, out io.Writer) {
	cfg.Log = nil
	s := sim.New(cfg)
	defer s.Close()

	h := newHistory(s)
	s.Run()
	if s.Failure != nil {
		h.write(s.Failure.Text, out)
	}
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
		s = &subject{aliases: map[string]bool{}, volumes: map[string]bool{}, machines: map[int]bool{}}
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
		for _, hold := range record.Volumes {
			s.volumes[hold.Volume] = true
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
// Nearly each failure names a node, so nodes count only if there is nothing else.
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
	for _, word := range words {
		addIf(func(s *subject) bool { return !s.isNode && s.aliases[word] })
	}
	for _, other := range named {
		addIf(func(s *subject) bool { return other.volumes[s.name] || s.volumes[other.name] })
	}
	if len(named) == 0 {
		for _, word := range words {
			addIf(func(s *subject) bool { return s.aliases[word] })
		}
	}
	return named[:min(len(named), maxSubjects)]
}

// faultsOf returns the latest faults that have hit a machine of the subjects, or all machines, and have lasted until since.
// Failpoints are far more frequent, so they have a limit of their own.
func (h *history) faultsOf(subjects []*subject, since int64) []traceLine {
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

	var faults, failpoints []traceLine
	for _, f := range all {
		touches := len(f.Nodes) == 0 || slices.ContainsFunc(f.Nodes, isInvolved)
		switch {
		case !touches || f.To < since:
		case f.Failpoint:
			failpoints = append(failpoints, traceLine{At: f.From, Text: "failpoint " + f.Label})
		default:
			faults = append(faults, traceLine{At: f.From, Text: "FAULT " + f.Label})
		}
	}
	slices.SortStableFunc(faults, byTime)
	return slices.Concat(lastOf(faults, maxShownFaults), lastOf(failpoints, maxFailpoints))
}

func byTime(a, b traceLine) int { return cmp.Compare(a.At, b.At) }

func (h *history) write(failure string, out io.Writer) {
	subjects := h.subjectsOf(failure)
	if len(subjects) == 0 {
		return
	}

	var titles []string
	var shown []*logEntry
	for _, s := range subjects {
		titles = append(titles, s.title)
		shown = append(shown, lastOf(s.entries, maxEntries)...)

		// The reports of hosts would soon displace the request that has caused them.
		requests := slices.DeleteFunc(slices.Clone(s.entries), func(e *logEntry) bool { return !e.isRequest })
		shown = append(shown, lastOf(requests, maxRequests)...)
	}

	var lines []traceLine
	for _, entry := range h.entries {
		if slices.Contains(shown, entry) {
			lines = append(lines, traceLine{At: entry.at, Text: h.describeEntry(entry, subjects)})
		}
	}
	lines = append(lines, h.faultsOf(subjects, slices.MinFunc(lines, byTime).At)...)
	slices.SortStableFunc(lines, byTime)

	var machines []string
	for _, machine := range h.Machines {
		if machine.ID != 0 {
			machines = append(machines, fmt.Sprintf("%s is node %d", machine.Name, machine.ID))
		}
	}

	fmt.Fprintf(out, "\nthe latest changes of %s, and the faults and failpoints of their machines (%s).\n",
		strings.Join(titles, ", "), strings.Join(machines, ", "))
	fmt.Fprintln(out, "Each log entry has its command, and below it the fields that it has set or cleared (-). Of older entries, only requests are shown:")
	for _, line := range lines {
		fmt.Fprintf(out, "%14s %s\n", trace.FormatTime(line.At), line.Text)
	}
}

// describeEntry returns the lines for an entry: its command, its changes of the subjects, and then its other effects.
// Those often have the cause, as when the deletion of one VM changes the volume of another.
func (h *history) describeEntry(entry *logEntry, subjects []*subject) string {
	lines := []string{shorten(entry.title, maxLineLength)}
	var context []string
	for _, change := range entry.changes {
		changed := h.byKey[change.key]
		switch {
		case slices.Contains(subjects, changed):
			lines = append(lines, shorten(change.String(), maxLineLength))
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

// shorten cuts the middle out of a long line, because the end has the last write, such as a deletion.
func shorten(line string, length int) string {
	if len(line) <= length {
		return line
	}
	tail := length / 4
	return strings.ToValidUTF8(line[:length-tail]+" ... "+line[len(line)-tail:], "")
}
