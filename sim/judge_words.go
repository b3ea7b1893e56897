package sim

import (
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text/texttest"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The texts of the cluster name their subjects. An event about a VM has the name of that VM. The
// reason in a status is one word. After the words "the volume", the name of a volume
// follows.
type judgeWords struct{ names texttest.Names }

func (j *judgeWords) subscribe(w *env) {
	on(w, func(e EntryApplied) { j.onEntry(w, e.Changes) })
	onGap(w, j.loadState)
	on(w, func(e OperationEnded) { j.onError(w, e.Operation.Error) })
}

// onEntry checks the events and statuses of an entry.
func (j *judgeWords) onEntry(w *env, entry []cluster.Change) {
	for i := range entry {
		if entry[i].Record != nil {
			j.names.Add(entry[i].Record)
		}
	}
	for i := range entry {
		switch r := entry[i].Record.(type) {
		case *logv1.Event:
			j.failIf(w, j.names.Event(r))
		case *logv1.VM:
			j.failIf(w, j.names.Status(r.Status))
		}
	}
}

// loadState collects the names in a whole state.
func (j *judgeWords) loadState(v *cluster.State) {
	v.VMs("", func(vm *logv1.VM) bool { j.names.Add(vm); return true })
	v.Nodes(func(n *logv1.Node) bool { j.names.Add(n); return true })
	v.Volumes(func(o *logv1.ClusterVolume) bool { j.names.Add(o); return true })
	v.Networks(func(o *logv1.ClusterNetwork) bool { j.names.Add(o); return true })
	v.Snapshots(func(o *logv1.VMSnapshot) bool { j.names.Add(o); return true })
}

// onError checks an error that a client gets.
func (j *judgeWords) onError(w *env, err *logv1.Error) {
	if err != nil {
		j.failIf(w, j.names.Error(err))
	}
}

func (j *judgeWords) failIf(w *env, why string) {
	w.checks["words"]++
	if why != "" {
		w.failRun("a sentence is about what it names", "index %d: %s", w.newest.index, why)
	}
}
