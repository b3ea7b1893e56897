package report

import (
	"bytes"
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

// maxShownOperations is how many operations the page of the histories shows at most.
const maxShownOperations = 500

// historyPage returns porcupine's HTML view of the client histories, or "" if there are no
// operations. Each VM name has a partition.
func historyPage(s *sim.Simulation) string {
	partitions := shownHistories(s)
	all := slices.Concat(partitions...)
	if len(all) == 0 {
		return ""
	}

	model := check.HistoryModel
	model.DescribeOperation = func(input, _ any) string {
		_, what, _ := strings.Cut(input.(*client.Operation).String(), ": ")
		return what
	}
	model.Partition = func([]porcupine.Operation) [][]porcupine.Operation { return partitions }
	_, info := porcupine.CheckOperationsVerbose(model, all, 5*time.Second)
	info.AddAnnotations(faultAnnotations(s.Faults.Steps))

	var page bytes.Buffer
	if err := porcupine.Visualize(model, info, &page); err != nil {
		return ""
	}
	return page.String()
}

// shownHistories returns as many histories as fit on the page, and at least one if any exists. If the failure
// mentions VMs, the result has only those.
func shownHistories(s *sim.Simulation) (histories [][]porcupine.Operation) {
	byName := check.HistoriesByName(s.Clients.History)
	names := slices.Sorted(maps.Keys(byName))

	isMentioned := func(name string) bool { return s.Failure != nil && mentionsVM(s.Failure, name) }
	if slices.ContainsFunc(names, isMentioned) {
		names = slices.DeleteFunc(names, func(name string) bool { return !isMentioned(name) })
	}

	shown := 0
	for _, name := range names {
		history := byName[name]
		if shown > 0 && shown+len(history) > maxShownOperations {
			continue
		}
		histories = append(histories, history)
		shown += len(history)
	}
	return histories
}

func mentionsVM(f *world.Failure, name string) bool {
	return strings.Contains(f.Text, "VM "+name+":") || strings.Contains(f.Text, "VM "+name+" ")
}

// faultAnnotations returns an annotation for each step that is not a failpoint or a call.
func faultAnnotations(steps []fault.Step) (annotations []porcupine.Annotation) {
	for _, step := range steps {
		if fault.KindOf(step.Fault) == "" {
			continue
		}
		span := newFaultSpan(step)
		annotations = append(annotations, porcupine.Annotation{Tag: "faults", Start: span.From, End: span.To, Description: span.Label})
	}
	return annotations
}
