package record

import (
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// NextHistory returns the earlier specs of a VM after the spec of old was replaced. The generation that a rollback
// has restored leaves the list, and so do the oldest ones beyond limit. The generation that runs always stays,
// because its secrets and files are in use, and because it decides who may change the VM. So does the newest built one,
// which starts in place of the unbuilt ones.
func NextHistory(history []*logv1.Generation, old *logv1.VM, restored uint32, limit int, now *timestamppb.Timestamp) []*logv1.Generation {
	isRunning := func(g *logv1.Generation) bool {
		return old.Placement != nil && !HasEnded(old) && g.SpecGeneration == old.Status.GetSpecGeneration()
	}
	history = slices.DeleteFunc(slices.Clone(history), func(g *logv1.Generation) bool {
		return g.SpecGeneration == restored && !isRunning(g)
	})

	replaced := &logv1.Generation{
		SpecGeneration: old.SpecGeneration,
		Spec:           old.Spec,
		WrittenSpec:    old.WrittenSpec,
		Pins:           old.Pins,
		Runner:         old.Runner,
		CreateTime:     now,
	}
	if IsTiedByShare(old) {
		replaced.ShareNodeId = old.ShareNodeId
	}
	history = append(history, replaced)

	var lastBuilt *logv1.Generation
	for _, generation := range history {
		if generation.Runner != nil {
			lastBuilt = generation
		}
	}

	excess := max(0, len(history)-limit)
	oldestKept := history[excess].SpecGeneration
	return slices.DeleteFunc(history, func(g *logv1.Generation) bool {
		return g.SpecGeneration < oldestKept && !isRunning(g) && g != lastBuilt
	})
}
