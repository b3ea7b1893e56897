package sim

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// maxPictured is how many operations porcupine's picture shows at most.
const maxPictured = 500

// historyPage returns porcupine's HTML view of the client histories, or "" if there are no
// operations. Each VM name has a partition, and a VM that the failure mentions comes first.
func historyPage(w *Simulation) string {
	byName := operationsByName(w.Clients.history)
	names := slices.Sorted(maps.Keys(byName))
	if w.failure != nil {
		slices.SortStableFunc(names, func(a, b string) int { return mentionsVM(w.failure, b) - mentionsVM(w.failure, a) })
	}
	var parts [][]porcupine.Operation
	var all []porcupine.Operation
	for i, name := range names {
		if w.failure != nil && i > 0 && mentionsVM(w.failure, names[0]) > mentionsVM(w.failure, name) {
			break // show only the VMs that the failure mentions
		}
		if len(all) > 0 && len(all)+len(byName[name]) > maxPictured {
			continue
		}
		parts, all = append(parts, byName[name]), append(all, byName[name]...)
	}
	if len(all) == 0 {
		return ""
	}
	model := vmModel
	model.DescribeOperation = func(input, _ any) string {
		_, what, _ := strings.Cut(input.(*Operation).String(), ": ")
		return what
	}
	model.Partition = func([]porcupine.Operation) [][]porcupine.Operation { return parts }
	_, info := porcupine.CheckOperationsVerbose(model, all, 5*time.Second)
	var notes []porcupine.Annotation
	for _, s := range w.Faults.struck {
		if f := filmFault(s); strikeName(s.Fault) != "" {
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
func mentionsVM(f *Failure, name string) int {
	if strings.Contains(f.Text, fmt.Sprintf("VM %s:", name)) || strings.Contains(f.Text, fmt.Sprintf("VM %s ", name)) {
		return 1
	}
	return 0
}
