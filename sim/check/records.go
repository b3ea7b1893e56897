package check

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// recordsEntry is a log entry with the records before it.
type recordsEntry struct {
	w        *world.World
	before   newest.Records
	meta     *logv1.Meta              // after the entry
	node     func(uint64) *logv1.Node // after the entry
	cmd      *logv1.Command           // nil for Raft's own entries
	accepted *logv1.Command           // cmd, if the entry has accepted it as a request
	events   []*logv1.Event
	wrong    string // the first field that has broken its rule
}

// recordsAudit compares each changed record with the log entry that has changed it.
type recordsAudit struct {
	log    map[uint64][][]byte       // the durable versions of the newest applied entry, and of each later one
	stored map[string]cluster.Change // the last change of each key, with its encoding at that time
	// checksAll is set if unchanged records may have become wrong, because a node was renamed or deleted.
	checksAll bool
}

// subscribeLog keeps the stored entries. The checker of access needs them also while the audits are disabled.
func (w *env) subscribeLog() {
	a := &recordsAudit{log: map[uint64][][]byte{}, stored: map[string]cluster.Change{}}
	w.records = a
	on(w, func(world.ClusterLost) {
		clear(a.log)
		clear(a.stored)
	})
	on(w, func(e world.EntryStored) {
		if index := binary.BigEndian.Uint64(e.Key); index > w.Newest.Index {
			a.log[index] = append(a.log[index], e.Value)
		}
	})
	on(w, func(world.EntryApplied) { delete(a.log, w.Newest.Index-1) })
}

func (w *env) subscribeRecords() {
	a := w.records
	on(w, func(e world.EntryApplied) { a.onEntry(w, e.Changes) })
	on(w, func(e world.StateFollowed) { a.onState(w, e) })
}

func (a *recordsAudit) onEntry(w *env, changes []cluster.Change) {
	latest := &w.Newest
	entry := &recordsEntry{
		w:      w.World,
		before: w.before,
		meta:   latest.Meta,
		node:   func(id uint64) *logv1.Node { return latest.Nodes[id] },
	}
	if !entry.decode(a.log[latest.Index]) {
		w.FailRun(FollowsEntry, "index %d: no disk has the entry with the applied term %d", latest.Index, latest.Meta.AppliedTerm)
	}

	var changed []proto.Message
	for i, change := range changes {
		switch record := change.Record.(type) {
		case *logv1.Event:
			entry.events = append(entry.events, record)
		case *logv1.DedupeRecord:
			if record.Index == latest.Index && record.Response.GetError() == nil {
				entry.accepted = entry.cmd
			}
		case *logv1.Meta, *logv1.Removed:
		default:
			if !isChangedAgain(changes, i) {
				a.replaceStored(w, change)
				changed = append(changed, record)
			}
		}
	}
	for _, id := range latest.ChangedNodes {
		if entry.before.Node(id).GetName() != entry.node(id).GetName() {
			a.checksAll = true
		}
	}

	w.checks["records"]++
	if why := entry.check(changed); why != "" {
		w.FailRun(FollowsEntry, "index %d: %s", latest.Index, why)
	}
	entry.checkReport(w)
	if entry.wrong != "" && !w.excusesDiscardedReport(changes) {
		w.FailRun(FollowsEntry, "index %d: %s differs from the report %v", latest.Index, entry.wrong, entry.cmd.GetHostReport())
	}
}

// newestWallTime returns the wall time that the leader has stamped on the newest applied entry.
func (a *recordsAudit) newestWallTime(w *env) int64 {
	entry := &recordsEntry{meta: w.Newest.Meta}
	entry.decode(a.log[w.Newest.Index]) // onEntry reports a missing entry
	return entry.cmd.GetWallTime()
}

// replaceStored checks that the previous version of a record still has its encoding, and keeps the new version.
func (a *recordsAudit) replaceStored(w *env, change cluster.Change) {
	old := a.stored[change.Key]
	encodedAgain := cluster.Change{Record: old.Record}
	if !bytes.Equal(old.Value(), encodedAgain.Value()) {
		w.FailRun(Immutable, "index %d: the version of %q from the entry %d was modified to %v",
			w.Newest.Index, change.Key, old.Index, old.Record)
	}

	change.Value() // caches the present encoding in change
	a.stored[change.Key] = change
}

// onState checks all records of the next state that is not older than the newest entry, if that is due.
func (a *recordsAudit) onState(w *env, followed world.StateFollowed) {
	if followed.Gap {
		a.checksAll = true
	}
	if !a.checksAll || followed.State.Revision() < w.Newest.Index {
		return
	}

	a.checksAll = false
	if why := checkAllReferences(followed.State); why != "" {
		w.FailRun(FollowsEntry, "index %d: %s", followed.State.Revision(), why)
	}
}

// checkAllReferences describes the first record of a state with a wrong reference, or returns "".
func checkAllReferences(state *cluster.State) string {
	e := &recordsEntry{node: state.Node}
	for _, r := range state.AllRecords() {
		e.checkReferences(r)
		if e.wrong != "" {
			return fmt.Sprintf("%s is wrong in %v", e.wrong, r)
		}
	}
	return ""
}

// decode sets the command of the entry, and reports whether one of its versions has the applied term.
func (e *recordsEntry) decode(versions [][]byte) bool {
	for _, encoded := range versions {
		stored := &raftpb.Entry{}
		if err := proto.Unmarshal(encoded, stored); err != nil || stored.GetTerm() != e.meta.AppliedTerm {
			continue
		}
		if stored.GetType() != raftpb.EntryNormal || len(stored.Data) == 0 { // one of Raft's own entries
			return true
		}

		decision, _, _ := core.DecodeEntry(stored)
		e.cmd = decision.GetCommand()
		return e.cmd != nil
	}
	return false
}

// require records a field as wrong unless its rule holds. Only the first wrong field is kept.
func (e *recordsEntry) require(field string, holds bool) {
	if !holds && e.wrong == "" {
		e.wrong = field
	}
}

// stamp checks a field that has the index of the last change of something.
func (e *recordsEntry) stamp(field string, before, after uint64) {
	e.require(field, after == before || after == e.meta.Applied)
}

// isRaftsOwn reports whether Raft has added the entry itself. Such an entry has no command.
func (e *recordsEntry) isRaftsOwn() bool { return e.cmd == nil }

// isNow reports whether a time is the wall time of the command. Raft's own entries have none, so any time passes.
func (e *recordsEntry) isNow(t *timestamppb.Timestamp) bool {
	if e.isRaftsOwn() {
		return true
	}
	return t != nil && nanos(t) == e.cmd.WallTime
}

func nanos(t *timestamppb.Timestamp) int64 { return t.GetSeconds()*1e9 + int64(t.GetNanos()) }

// created checks the time at which a record was created.
func (e *recordsEntry) created(isNew bool, before, after *timestamppb.Timestamp) {
	if isNew {
		e.require("the time of creation", e.isNow(after))
	} else {
		e.require("the time of creation", nanos(after) == nanos(before))
	}
}

// check describes the first field of the changed records that does not follow from the entry, or returns "".
func (e *recordsEntry) check(changed []proto.Message) string {
	if !e.isRaftsOwn() && e.meta.LoggedTime != max(e.before.Meta().LoggedTime, e.cmd.LoggedTime) {
		return fmt.Sprintf("the logged time is %d after %v", e.meta.LoggedTime, e.cmd)
	}

	for _, event := range e.events {
		isOfEntry := event.Index == e.meta.Applied && event.LoggedTime == e.meta.LoggedTime
		hasWallTime := e.isRaftsOwn() || event.WallTime == e.cmd.WallTime
		if !isOfEntry || !hasWallTime {
			return fmt.Sprintf("the index or a time is wrong in the event %v of %v", event, e.cmd)
		}
	}

	for _, record := range changed {
		old, hasRules := e.checkByKind(record)
		if !hasRules {
			continue
		}

		now := record.(cluster.Resource)
		e.checkRevisions(old, now)
		e.checkReferences(record)
		if e.wrong != "" {
			return fmt.Sprintf("%s is wrong\ncommand: %v\nbefore: %v\nafter: %v", e.wrong, e.cmd, old, now)
		}
	}
	return ""
}

// checkByKind applies the rules for the kind of a record, if there are any, and returns the record before the entry.
func (e *recordsEntry) checkByKind(record proto.Message) (before cluster.Resource, hasRules bool) {
	switch now := record.(type) {
	case *logv1.VM:
		old := e.before.VM(now.Name)
		e.checkVM(old, now)
		return old, true
	case *logv1.Node:
		old := e.before.Node(now.Id)
		e.checkNode(old, now)
		return old, true
	case *logv1.VMSnapshot:
		old := e.before.Snapshot(now.Name)
		e.checkSnapshot(old, now)
		return old, true
	case *logv1.ClusterVolume:
		old := e.before.Volume(now.Name)
		e.checkVolume(old, now)
		return old, true
	case *logv1.ArtifactRecord:
		old := newest.Named[*logv1.ArtifactRecord](e.before, now.Digest)
		e.created(old == nil, old.GetCreateTime(), now.CreateTime)
		return old, true
	}
	return nil, false
}

// checkRevisions checks that a changed resource has the index of the entry. Only a request moves its change revision.
func (e *recordsEntry) checkRevisions(old, now cluster.Resource) {
	e.require("revision", now.GetRevision() == e.meta.Applied)
	if cluster.UIDOf(old) == cluster.UIDOf(now) && now.GetChangeRevision() != old.GetChangeRevision() {
		e.require("change_revision", now.GetChangeRevision() == e.meta.Applied && e.cmd.GetRequestId() != "")
	}
}

// checkReferences checks the ids and names of nodes in a record.
func (e *recordsEntry) checkReferences(record proto.Message) {
	switch r := record.(type) {
	case *logv1.VM:
		for _, placement := range bothPlacements(r) {
			if placement == nil {
				continue
			}
			node := e.node(placement.NodeId)
			matchesHost := node.GetHost() != nil && placement.Node == node.Name && placement.Epoch == node.Host.Epoch
			e.require("the host of a placement", matchesHost)
		}
	case *logv1.ClusterVolume:
		node := e.node(r.NodeId)
		isLost := node == nil && r.NodeId != 0 // a lost volume keeps the id of its removed host
		e.require("node", isLost || r.Node == node.GetName())
	case *logv1.VMSnapshot:
		node := e.node(r.NodeId)
		e.require("node", node != nil && r.Node == node.Name)
	case *logv1.ArtifactRecord:
		isRemoved := func(id uint64) bool { return e.node(id) == nil }
		e.require("nodes", isAscending(r.Nodes) && !slices.ContainsFunc(r.Nodes, isRemoved))
		e.require("unused_since", (r.References == 0) == (r.UnusedSince != 0))
	}
}

// isAscending reports whether ids are sorted, and have no duplicates.
func isAscending(ids []uint64) bool {
	for i := 1; i < len(ids); i++ {
		if ids[i] <= ids[i-1] {
			return false
		}
	}
	return true
}

// checkVolume checks an existing volume without copies.
func (e *recordsEntry) checkVolume(old, now *logv1.ClusterVolume) {
	isNew := now.Uid != old.GetUid()
	if isNew || now.Replication != nil {
		return
	}
	e.stamp("desired_revision", old.DesiredRevision, now.DesiredRevision)
	e.created(isNew, old.CreateTime, now.CreateTime)
}

func (e *recordsEntry) checkSnapshot(old, now *logv1.VMSnapshot) {
	isNew := old.GetUid() != now.Uid
	e.created(isNew, old.GetCreateTime(), now.CreateTime)

	switch now.State {
	case logv1.SnapshotState_SNAPSHOT_STATE_READY:
		e.require("image", now.Image != nil && now.Message == "")
	case logv1.SnapshotState_SNAPSHOT_STATE_FAILED:
		e.require("message", now.Message != "")
	}

	switch {
	case !isNew:
		e.require("the origin", now.Vm == old.Vm && now.VmUid == old.VmUid)
		e.require("the origin", now.SpecGeneration == old.SpecGeneration && now.NodeId == old.NodeId)
		e.require("disk_mib", now.DiskMib <= old.DiskMib)
	default:
		e.require("the origin", isSnapshotOf(now, e.before.VM(now.Vm)))
	}
}

// isSnapshotOf reports whether a new snapshot describes the instance that a VM has. The VM may be nil.
func isSnapshotOf(snapshot *logv1.VMSnapshot, vm *logv1.VM) bool {
	placement := vm.GetPlacement()
	return placement != nil &&
		snapshot.VmUid == vm.Uid &&
		snapshot.SpecGeneration == vm.Status.SpecGeneration &&
		snapshot.NodeId == placement.NodeId &&
		snapshot.Hypervisor == placement.Hypervisor &&
		logv1.Equal(snapshot.Incarnation, placement.Incarnation)
}
