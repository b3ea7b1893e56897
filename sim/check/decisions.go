package check

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
)

// The promises about the decisions of a leader.
const (
	InstallsAsDecided = "a server installs what the leader has decided"
	NoDecisionFails   = "no decision panics or violates an invariant"
)

// decisionsChecker checks the way from a decision into the states of all servers:
//   - The installed records, indexes and rights equal those of the fork that has decided. Equal hashes don't show
//     that, because all servers would install in the same wrong way.
//   - Blixard survives a failed decision, and corrects a host's assignments. But each is a bug, unless a fault has caused it.
type decisionsChecker struct {
	bugs map[string]*logv1.Bug // of the newest state, by key
	// omitted has the assignments that a fault has taken out of a delta. Each explains one correction.
	omitted map[vmOnHost]bool
	// correctedUIDs has the uid in each correction, by index, because the event names only a VM that is still on the host.
	correctedUIDs map[uint64]string
}

type vmOnHost struct{ vm, host string }

func (ck *decisionsChecker) subscribe(w *env) {
	on(w, func(e world.Decided) { ck.compareForks(w, e) })
	ck.correctedUIDs = map[uint64]string{}
	on(w, func(e world.Decided) {
		if correction := e.Decision.Command.GetHostReport().GetCorrection(); correction != nil {
			ck.correctedUIDs[e.Decision.Index] = correction.Uid
		}
	})
	ck.omitted = map[vmOnHost]bool{}
	on(w, func(e world.AssignmentOmitted) { ck.omitted[vmOnHost{w.Newest.Names[e.UID], e.Host.NodeName}] = true })
	on(w, func(e world.EntryApplied) {
		for _, change := range e.Changes {
			ck.checkRecord(w, change.Key, change.Record)
		}
	})

	ck.bugs = map[string]*logv1.Bug{}
	w.onGap(func(state *cluster.State) {
		clear(ck.bugs)
		for key, record := range state.AllRecords() {
			ck.checkRecord(w, key, record)
		}
	})
}

// excusesVMTask reports whether a task of one VM is set aside in the newest state.
func (w *env) excusesVMTask(kind cluster.TaskKind, vm string) bool {
	return w.excusesTask(kind, vm, "")
}

// excusesTask is excusesVMTask for a VM, a volume, or the whole cluster.
func (w *env) excusesTask(kind cluster.TaskKind, vm, volume string) bool {
	isOfTask := func(bug *logv1.Bug) bool {
		return bug.SetAside && bug.Task == string(kind) && bug.Vm == vm && bug.Volume == volume
	}
	return w.Excuses(exemption.TaskSetAside, slices.ContainsFunc(slices.Collect(maps.Values(w.decisions.bugs)), isOfTask))
}

// excusesDiscardedReport reports whether the newest entry has only recorded bugs, and the state has one of a whole report.
func (w *env) excusesDiscardedReport(entry []cluster.Change) bool {
	isOfReport := func(bug *logv1.Bug) bool { return bug.Task == "host_report" && !bug.SetAside }
	return w.Excuses(exemption.TaskSetAside, recordsOnlyBugs(entry) && slices.ContainsFunc(slices.Collect(maps.Values(w.decisions.bugs)), isOfReport))
}

func recordsOnlyBugs(entry []cluster.Change) bool {
	hasFailed := false
	for _, change := range entry {
		switch change.Record.(type) {
		case *logv1.Bug:
			hasFailed = true
		case *logv1.Meta, *logv1.Event:
		case nil: // the oldest event
		default:
			return false
		}
	}
	return hasFailed
}

func (ck *decisionsChecker) checkRecord(w *env, key string, record proto.Message) {
	switch record := record.(type) {
	case nil:
		delete(ck.bugs, key)
	case *logv1.Bug:
		ck.bugs[key] = record
		if !strings.HasPrefix(record.Cause, world.InjectedPanic) {
			w.FailRun(NoDecisionFails, "index %d: %s", record.Index, cluster.DescribeBug(record))
		}
	case *logv1.Event:
		if vocab.TypeOf(record) == vocab.EventHostCorrected {
			ck.checkCorrection(w, record)
		}
	}
}

// checkCorrection fails the run unless a correction concerns only a VM whose assignment a fault has omitted on that host.
func (ck *decisionsChecker) checkCorrection(w *env, event *logv1.Event) {
	corrected := vmOnHost{event.Vm, event.Node}
	isOnlyVM := event.Message == text.HostCorrected.With(1)
	if !ck.omitted[corrected] || !isOnlyVM {
		vm := cmp.Or(event.Vm, ck.correctedUIDs[event.Index], "a VM")
		w.FailRun(HostsGetChanges, "index %d: %s had another assignment of %s than the state: %s", event.Index, event.Node, vm, event.Message)
	}
	delete(ck.omitted, corrected)
}

func (*decisionsChecker) compareForks(w *env, e world.Decided) {
	index := e.Decision.Index
	w.checks["decisions"]++
	if got := e.Installed.RightsRevision(); got != e.Decided.RightsRevision() {
		w.FailRun(InstallsAsDecided, "index %d: the rights have last changed at %d, and in the fork at %d", index, got, e.Decided.RightsRevision())
	}

	// The rest takes long, so most entries are sampled.
	const sampleEvery = 128
	if index%sampleEvery != 0 && !mayConfuseIndexes(e) {
		return
	}

	want := e.Decided.DescribeIndexes()
	for i, got := range e.Installed.DescribeIndexes() {
		if got != want[i] {
			w.FailRun(InstallsAsDecided, "index %d: the state has\n%q\nand the fork\n%q", index, got, want[i])
		}
	}
	if !maps.EqualFunc(maps.Collect(e.Installed.AllRecords()), maps.Collect(e.Decided.AllRecords()), proto.Equal) {
		w.FailRun(InstallsAsDecided, "index %d: the records differ after %v", index, e.Decision.Command)
	}
}

// mayConfuseIndexes reports whether a decision changes a setting, or may pass a key of an index from one record to another.
func mayConfuseIndexes(e world.Decided) bool {
	cmd := e.Decision.Command
	if cmd.GetSetSettings() != nil || cmd.GetTagImage() != nil || cmd.GetAddContainer() != nil {
		return true
	}

	// A replaced disk is stored under a new name, and its successor gets the old one.
	return slices.ContainsFunc(e.Decision.Writes, func(write *logv1.Write) bool {
		name, isVolume := (&cluster.Change{Key: string(write.Key)}).Volume()
		return isVolume && e.Decided.Volume(name).IsReplaced()
	})
}
