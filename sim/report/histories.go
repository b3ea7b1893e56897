package report

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// maxShownOperations is how many operations porcupine's histories shows at most.
const maxShownOperations = 500

// historyPage returns porcupine's HTML view of the client histories, or "" if there are no
// operations. Each VM name has a partition, and a VM that the failure mentions comes first.
func historyPage(w *sim.Simulation) string {
	byName := check.HistoriesByName(w.Clients.History)
	names := slices.Sorted(maps.Keys(byName))
	if w.Failure != nil {
		slices.SortStableFunc(names, func(a, b string) int { return mentionsVM(w.Failure, b) - mentionsVM(w.Failure, a) })
	}
	var parts [][]porcupine.Operation
	var all []porcupine.Operation
	for i, name := range names {
		if w.Failure != nil && i > 0 && mentionsVM(w.Failure, names[0]) > mentionsVM(w.Failure, name) {
			break // show only the VMs that the failure mentions
		}
		if len(all) > 0 && len(all)+len(byName[name]) > maxShownOperations {
			continue
		}
		parts = append(parts, byName[name])
		all = append(all, byName[name]...)
	}
	if len(all) == 0 {
		return ""
	}
	model := check.HistoryModel
	model.DescribeOperation = func(input, _ any) string {
		_, what, _ := strings.Cut(input.(*client.Operation).String(), ": ")
		return what
	}
	model.Partition = func([]porcupine.Operation) [][]porcupine.Operation { return parts }
	_, info := porcupine.CheckOperationsVerbose(model, all, 5*time.Second)
	var notes []porcupine.Annotation
	for _, s := range w.Faults.Steps {
		if f := newFaultSpan(s); fault.KindOf(s.Fault) != "" {
			notes = append(notes, porcupine.Annotation{Tag: "faults", Start: f.From, End: f.To, Description: f.Label})
		}
	}
	info.AddAnnotations(notes)
	var b bytes.Buffer
	if err := porcupine.Visualize(model, info, &b); err != nil {
		return ""
	}
	return b.String()
}

// mentionsVM returns 1 if a failure mentions a VM, and otherwise 0.
func mentionsVM(f *world.Failure, name string) int {
	if strings.Contains(f.Text, fmt.Sprintf("VM %s:", name)) || strings.Contains(f.Text, fmt.Sprintf("VM %s ", name)) {
		return 1
	}
	return 0
}
