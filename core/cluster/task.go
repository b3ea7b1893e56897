package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/panics"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// Most entries also do work that nobody has asked for: they place waiting VMs, repair copies and advance drains. A bug
// in the work for one VM would therefore discard nearly all decisions. So that work is divided into tasks.
//
// Suppose that the placement of web panics, and the leader decides the fence of n2, which runs db. The fence releases db,
// and then tries both waiting VMs. The leader discards that decision, and makes it again with a record that sets
// the placement of web aside. Now db fails over, web keeps waiting, and the record raises an alert.
//
// Invariant: skipping a task releases nothing. A VM whose release is set aside keeps its host, volumes and addresses.

// A task is the cluster's own work of one kind, for one VM, for one volume, or for neither.
type task struct {
	kind       TaskKind
	vm, volume string
}

// TaskKind is the value of Bug.task for the cluster's own work. Alerts show it.
type TaskKind string

// The kinds of tasks.
const (
	// For a VM.
	PlacementTask   TaskKind = "placement"
	ReleaseTask     TaskKind = "release" // from a fenced host
	DepartureTask   TaskKind = "departure"
	LeaseTask       TaskKind = "lease"
	ReservationTask TaskKind = "reservation"
	StandbyTask     TaskKind = "standbys"
	EventsTask      TaskKind = "events" // of a host that has become suspect

	// For a VM or a volume.
	ReportTask TaskKind = "report"
	CopiesTask TaskKind = "copies"

	// For the cluster.
	RetirementTask TaskKind = "retirement of lost hosts"
	SnapshotsTask  TaskKind = "cleanup of snapshots"
	DrainsTask     TaskKind = "drains"
	AddressesTask  TaskKind = "floating addresses"
	AnswersTask    TaskKind = "expiry of answers"
)

// bug returns the record that sets the task aside.
func (t task) bug(cause string) *logv1.Bug {
	return &logv1.Bug{Task: string(t.kind), Vm: t.vm, Volume: t.volume, SetAside: true, Cause: cause}
}

func bugKey(bug *logv1.Bug) string { return bugPrefix + bug.Task + "/" + bug.Vm + "/" + bug.Volume }

// Bugs yields the records of discarded decisions. Each lasts until another leader is elected, or a user changes its VM or volume.
func (s *State) Bugs(yield func(*logv1.Bug) bool) { ascendRecords(s, bugPrefix, "", yield) }

// setAsideBy returns the bug for which a task is set aside, or nil.
func (s *State) setAsideBy(t task) *logv1.Bug {
	if s.records.of(bugPrefix).Len() == 0 { // no other key begins with that letter
		return nil
	}
	return getRecord[*logv1.Bug](s, bugKey(t.bug("")))
}

// runTask calls work, unless the task is set aside. A panic of work continues as the bug of the innermost task.
func (s *State) runTask(t task, work func()) {
	if s.setAsideBy(t) != nil {
		mark.Reach("decisions: a task is skipped because it is set aside")
		return
	}

	if bug := catch(work, t.bug); bug != nil {
		panic(bug)
	}
}

// runTask is State.runTask, and also notes the task in its changes. An invariant can then name the task that has violated it.
func (tx *tx) runTask(t task, work func()) {
	outer := tx.task
	tx.task = t
	tx.State.runTask(t, work)
	tx.task = outer
}

// Catch calls f, and returns its panic as a bug, or nil. name is Bug.task for a panic outside the cluster's own tasks.
// f must only read a state, or change a fork that is dropped after a panic.
func Catch(name string, f func()) *logv1.Bug {
	return catch(f, func(cause string) *logv1.Bug { return &logv1.Bug{Task: name, Cause: cause} })
}

// catch calls f, and returns the bug of an inner task that has failed, or a new one for another panic, or nil.
func catch(f func(), newBug func(cause string) *logv1.Bug) (bug *logv1.Bug) {
	defer func() {
		switch value := recover().(type) {
		case nil:
		case *logv1.Bug:
			bug = value
		default:
			bug = newBug(panics.Describe(value))
		}
	}()
	f()
	return nil
}

// DescribeBug returns a marker with the work that has failed, and the cause.
func DescribeBug(bug *logv1.Bug) string {
	switch {
	case bug.Vm != "":
		return text.BugInTaskOfVM.With(bug.Task, bug.Vm, bug.Cause)
	case bug.Volume != "":
		return text.BugInTaskOfVolume.With(bug.Task, bug.Volume, bug.Cause)
	case bug.SetAside:
		return text.BugInTask.With(bug.Task, bug.Cause)
	}
	return text.BugInOperation.With(bug.Task, bug.Cause)
}

// hasBug reports whether the state has a record of the same failed work from this term.
func (s *State) hasBug(bug *logv1.Bug) bool {
	return getRecord[*logv1.Bug](s, bugKey(bug)).GetTerm() == s.meta.AppliedTerm
}

// recordBugs stores the bugs that the state lacks, each with an event.
func (tx *tx) recordBugs(bugs []*logv1.Bug) {
	for _, bug := range bugs {
		// A task that has failed again at a retry needs a new record, or its retry would stay due.
		if tx.hasBug(bug) && !tx.isRetryDue(getRecord[*logv1.Bug](tx.State, bugKey(bug))) {
			continue
		}

		bug = clone(bug)
		bug.Index = tx.index
		bug.Term = tx.term
		tx.storeRecord(bugKey(bug), bug)

		// The VM may be one that the discarded decision would have created.
		tx.addEvent(vocab.EventDecisionFailed, tx.VM(bug.Vm).GetName(), "", DescribeBug(bug))
	}
}

// isRetryDue reports whether the cause of a bug may be gone: the leader may run a repaired build, or a user has changed the subject.
func (s *State) isRetryDue(bug *logv1.Bug) bool {
	switch {
	case bug.Term != s.meta.AppliedTerm:
		return true
	case bug.Vm != "":
		vm := s.VM(bug.Vm)
		return vm == nil || vm.ChangeRevision > bug.Index
	case bug.Volume != "":
		volume := s.Volume(bug.Volume)
		return volume == nil || volume.ChangeRevision > bug.Index
	}
	return false
}

// dueRetries returns at most Limits.PerEntry bugs whose retry is due.
func (s *State) dueRetries() (due []*logv1.Bug) {
	for bug := range s.Bugs {
		if s.isRetryDue(bug) {
			due = append(due, bug)
		}
		if len(due) == s.retention.PerEntry {
			break
		}
	}
	return due
}

// retryTasks deletes the bugs whose retry is due, and catches up on what was skipped. The leader
// finds waiting VMs, drains, floating addresses, standbys and repairs of copies by itself.
func (tx *tx) retryTasks() {
	for _, bug := range tx.dueRetries() {
		mark.ReachIf(bug.SetAside, "decisions: a task that was set aside is tried again")
		tx.deleteRecord(bugKey(bug))

		t := task{kind: TaskKind(bug.Task), vm: bug.Vm, volume: bug.Volume}
		if vm := tx.VM(t.vm); vm != nil {
			tx.runTask(t, func() { tx.retryVMTask(t.kind, vm) })
		}
		// A user may have deleted the last VM of a lost host while its release was set aside.
		if t.kind == RetirementTask || t.kind == ReleaseTask {
			tx.retireLostHosts()
		}
		if volume := tx.Volume(t.volume); volume != nil && t.kind == ReportTask {
			tx.runTask(t, func() { tx.requestVolumeReports(volume) })
		}
	}
}

func (tx *tx) retryVMTask(kind TaskKind, old *logv1.VM) {
	tx.touchCopies(old)
	tx.touchLayer(old)

	for _, side := range sidesOf(old) {
		// The step for one side may have changed the VM.
		vm := tx.VM(old.Name)
		id := side.p.GetNodeId()
		if side.p == nil || record.PlacementOn(vm, id) == nil {
			continue
		}

		switch kind {
		case ReleaseTask:
			tx.retryRelease(vm, copyNode(tx.Node(id)))
		case LeaseTask:
			tx.updateLease(vm, id)
		case ReportTask: // the host answers a new revision with a new report
			tx.putRecord(vmKey(vm.Name), tx.withNewAssignment(vm, id))
		}
	}
}

// retryRelease does for a VM what the fences of its host have skipped. node must be a copy.
func (tx *tx) retryRelease(vm *logv1.VM, node *logv1.Node) {
	if record.IsMigrating(vm) {
		vm = copyVM(vm)
		tx.abortMigration(vm, text.WasLost.With(node.Name))
		tx.putRecord(vmKey(vm.Name), vm)
	}

	state := node.Host.EpochState
	if state == logv1.EpochState_EPOCH_STATE_ACTIVE { // the host has returned, and has kept the VM
		return
	}

	if node.Lost {
		tx.releaseLost(node)
	} else {
		tx.releaseFencedVM(tx.VM(vm.Name), node, &logv1.FenceOp{Off: state == logv1.EpochState_EPOCH_STATE_OFF})
		tx.putRecord(nodeKey(node.Id), node)
	}
	tx.touchCopiesOn(node.Id)
}

// retireLostHosts retires the lost hosts whose last VM was released while a task was set aside.
func (tx *tx) retireLostHosts() {
	for _, node := range slices.Collect(tx.Nodes) {
		if node.Lost && node.Host != nil && node.Host.Instances == 0 {
			tx.releaseLost(copyNode(tx.Node(node.Id)))
		}
	}
}

// requestVolumeReports gives a volume a new desired revision, which its hosts answer with new inventories.
func (tx *tx) requestVolumeReports(volume *logv1.ClusterVolume) {
	volume = clone(volume)
	volume.DesiredRevision = tx.index
	tx.putRecord(volumeKey(volume.Name), volume)
}

// showSetAside is WithDerivedStatus for a VM without a host.
func (s *State) showSetAside(vm *logv1.VM) *logv1.VM {
	bug := s.setAsideBy(task{kind: PlacementTask, vm: vm.GetName()})
	if bug == nil || !record.NeedsHost(vm) {
		return vm
	}

	vm = clone(vm)
	vm.Status.Reason = string(vocab.SetAside)
	vm.Status.Message = DescribeBug(bug)
	return vm
}
