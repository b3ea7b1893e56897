package check

import (
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text/texttest"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// textsChecker checks that the texts of the cluster name their subjects. An event about a VM has the name
// of that VM. The reason in a status is one word. After the words "the volume", the name of a volume
// follows.
type textsChecker struct{ names texttest.Names }

func (ck *textsChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) { ck.onEntry(w, e.Changes) })
	w.onGap(ck.loadState)
	on(w, func(e client.OperationEnded) { ck.onError(w, e.Operation.Error) })
}

// onEntry checks the events and statuses of an entry.
func (ck *textsChecker) onEntry(w *env, entry []cluster.Change) {
	for i := range entry {
		if entry[i].Record != nil {
			ck.names.Add(entry[i].Record)
		}
	}

	for i := range entry {
		switch r := entry[i].Record.(type) {
		case *logv1.Event:
			ck.failIf(w, ck.names.Event(r))
		case *logv1.VM:
			ck.failIf(w, ck.names.Status(r.Status))
		}
	}
}

// loadState collects the names in a whole state.
func (ck *textsChecker) loadState(state *cluster.State) {
	state.VMs("", func(vm *logv1.VM) bool {
		ck.names.Add(vm)
		return true
	})
	for node := range state.Nodes {
		ck.names.Add(node)
	}
	for volume := range state.Volumes {
		ck.names.Add(volume)
	}
	for network := range state.Networks {
		ck.names.Add(network)
	}
	for snapshot := range state.Snapshots {
		ck.names.Add(snapshot)
	}
}

// onError checks an error that a client gets.
func (ck *textsChecker) onError(w *env, err *logv1.Error) {
	if err != nil {
		ck.failIf(w, ck.names.Error(err))
	}
}

func (ck *textsChecker) failIf(w *env, why string) {
	w.checks["texts"]++
	if why != "" {
		w.FailRun("a sentence is about what it names", "index %d: %s", w.Newest.Index, why)
	}
}
