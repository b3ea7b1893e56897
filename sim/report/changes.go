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
	maxChanges    = 15 // of each record
	maxLineLength = 400
)

// A subject is a record with its history.
type subject struct {
	name     string
	isNode   bool
	aliases  map[string]bool // the words by which a failure may name it
	volumes  map[string]bool // the names of those that a VM has held
	machines map[int]bool    // the indexes of the machines that it has been on
	changes  []traceLine
}

// A history collects the changes of all records in a run, because the failure that selects among them comes last.
type history struct {
	*sim.Simulation
	subjects []*subject
	byKey    map[string]*subject
	faults   []faultSpan // those that Injector.Steps lacks
}

// WriteHistory repeats a failed run, and writes the latest changes of the records that its failure names, together with
// the faults of their machines. WriteHistory writes nothing if the failure names no record.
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
	followChanges(s.World, regexp.MustCompile("."), h.addChange)

	world.Observe(s.World, func(e world.FailpointFired) {
		// Lost and late messages are too many to read.
		if isOnLink := e.Failpoint.At.To != 0; !isOnLink {
			h.faults = append(h.faults, faultSpan{Label: e.Failpoint.String(), From: s.Now, To: s.Now, Nodes: []int{int(e.Failpoint.At.From)}})
		}
	})
	world.Observe(s.World, func(e world.LineLogged) {
		if text, _ := e.Line.Item.(string); strings.HasPrefix(text, "drill: ") {
			h.faults = append(h.faults, faultSpan{Label: text, From: s.Now, To: s.Now})
		}
	})
	return h
}

func (h *history) addChange(key string, record namedRecord, description string) {
	s := h.byKey[key]
	if s == nil {
		s = &subject{aliases: map[string]bool{}, volumes: map[string]bool{}, machines: map[int]bool{}}
		h.byKey[key] = s
		h.subjects = append(h.subjects, s)
	}
	s.name = record.GetName()
	s.changes = append(s.changes, traceLine{At: h.Now, Text: description})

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

// subjectsOf returns the records that a failure names, and then the volumes of the VMs among them.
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
	for _, vm := range named {
		addIf(func(s *subject) bool { return vm.volumes[s.name] })
	}
	if len(named) == 0 {
		for _, word := range words {
			addIf(func(s *subject) bool { return s.aliases[word] })
		}
	}
	return named[:min(len(named), maxSubjects)]
}

// faultsOf returns the latest faults that have hit a machine of the subjects, or all machines, and have lasted until since.
func (h *history) faultsOf(subjects []*subject, since int64) (lines []traceLine) {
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
	for _, f := range all {
		touches := len(f.Nodes) == 0 || slices.ContainsFunc(f.Nodes, isInvolved)
		if touches && f.To >= since {
			lines = append(lines, traceLine{At: f.From, Text: "FAULT " + f.Label})
		}
	}
	slices.SortStableFunc(lines, byTime)
	return lastOf(lines, maxShownFaults)
}

func byTime(a, b traceLine) int { return cmp.Compare(a.At, b.At) }

func (h *history) write(failure string, out io.Writer) {
	subjects := h.subjectsOf(failure)
	if len(subjects) == 0 {
		return
	}

	var names []string
	var lines []traceLine
	for _, s := range subjects {
		names = append(names, s.name)
		lines = append(lines, lastOf(s.changes, maxChanges)...)
	}
	lines = append(lines, h.faultsOf(subjects, slices.MinFunc(lines, byTime).At)...)
	slices.SortStableFunc(lines, byTime)

	var machines []string
	for _, machine := range h.Machines {
		if machine.ID != 0 {
			machines = append(machines, fmt.Sprintf("%s is node %d", machine.Name, machine.ID))
		}
	}

	fmt.Fprintf(out, "\nthe latest changes of %s, and the faults of their machines (%s):\n", strings.Join(names, ", "), strings.Join(machines, ", "))
	for _, line := range lines {
		if len(line.Text) > maxLineLength {
			line.Text = strings.ToValidUTF8(line.Text[:maxLineLength], "") + "..."
		}
		fmt.Fprintf(out, "%14s %s\n", trace.FormatTime(line.At), line.Text)
	}
}
