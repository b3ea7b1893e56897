package check

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// recordsEntry is a log entry with the records before it.
type recordsEntry struct {
	before   newest.Records
	meta     *logv1.Meta              // after the entry
	node     func(uint64) *logv1.Node // after the entry
	cmd      *logv1.Command           // nil for Raft's own entries
	accepted *logv1.Command           // cmd, if the entry has accepted it as a request
	events   []*logv1.Event
	wrong    string // the first field that has broken its rule
}

func (w *env) subscribeRecords() {
	log := map[uint64][][]byte{}          // the durable versions of each entry that is not applied yet
	stored := map[string]cluster.Change{} // the last change of each key, with its encoding at that time
	checksAll := false                    // a node was renamed or deleted, which affects unchanged records
	on(w, func(world.ClusterLost) { clear(log); clear(stored) })
	on(w, func(e world.EntryStored) {
		if index := binary.BigEndian.Uint64(e.Key); index > w.Newest.Index {
			log[index] = append(log[index], e.Value)
		}
	})
	on(w, func(a world.EntryApplied) {
		n := &w.Newest
		e := &recordsEntry{before: w.before, meta: n.Meta, node: func(id uint64) *logv1.Node { return n.Nodes[id] }}
		if !e.decode(log[n.Index]) {
			w.FailRun(FollowsEntry, "index %d: no disk has the entry with the applied term %d", n.Index, n.Meta.AppliedTerm)
		}
		delete(log, n.Index)
		var changed []proto.Message
		for i, c := range a.Changes {
			switch r := c.Record.(type) {
			case *logv1.Event:
				e.events = append(e.events, r)
			case *logv1.DedupeRecord:
				if r.Index == n.Index && r.Response.GetError() == nil {
					e.accepted = e.cmd
				}
			case *logv1.Meta, *logv1.Removed:
			default:
				if slices.ContainsFunc(a.Changes[i+1:], func(o cluster.Change) bool { return o.Key == c.Key }) {
					continue
				}
				old := stored[c.Key]
				if now := (cluster.Change{Record: old.Record}); !bytes.Equal(old.Value(), now.Value()) {
					w.FailRun(Immutable, "index %d: the version of %q from the entry %d was modified to %v", n.Index, c.Key, old.Index, old.Record)
				}
				c.Value()
				stored[c.Key] = c
				changed = append(changed, r)
			}
		}
		checksAll = checksAll || slices.ContainsFunc(n.ChangedNodes, func(id uint64) bool { return e.before.Node(id).GetName() != e.node(id).GetName() })
		w.checks["records"]++
		if why := e.check(changed); why != "" {
			w.FailRun(FollowsEntry, "index %d: %s", n.Index, why)
		}
		e.checkReport(n)
		if e.wrong != "" {
			w.FailRun(FollowsEntry, "index %d: %s differs from the report %v", n.Index, e.wrong, e.cmd.GetHostReport())
		}
	})
	on(w, func(f world.StateFollowed) {
		if checksAll = checksAll || f.Gap; checksAll && f.State.Revision() >= w.Newest.Index {
			checksAll = false
			if why := checkChangedRecords(f.State); why != "" {
				w.FailRun(FollowsEntry, "index %d: %s", f.State.Revision(), why)
			}
		}
	})
}

// checkChangedRecords describes the first record of a state with a wrong reference, or returns "".
func checkChangedRecords(s *cluster.State) string {
	e := &recordsEntry{node: s.Node}
	for _, r := range s.AllRecords() {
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
		if stored := (&raftpb.Entry{}); proto.Unmarshal(encoded, stored) == nil && stored.GetTerm() == e.meta.AppliedTerm {
			if stored.GetType() != raftpb.EntryNormal || len(stored.Data) == 0 {
				return true
			}
			e.cmd = &logv1.Command{}
			return logv1.Decode(stored.Data, e.cmd) == nil
		}
	}
	return false
}

func (e *recordsEntry) require(field string, holds bool) {
	if !holds && e.wrong == "" {
		e.wrong = field
	}
}

// stamp checks a field that has the index of the last change of something.
func (e *recordsEntry) stamp(field string, was, is uint64) {
	e.require(field, is == was || is == e.meta.Applied)
}

func (e *recordsEntry) isNow(t *timestamppb.Timestamp) bool {
	return e.cmd == nil || t != nil && nanos(t) == e.cmd.WallTime
}

func nanos(t *timestamppb.Timestamp) int64 { return t.GetSeconds()*1e9 + int64(t.GetNanos()) }

// created checks the time at which a record was created.
func (e *recordsEntry) created(isNew bool, was, is *timestamppb.Timestamp) {
	e.require("the time of creation", isNew && e.isNow(is) || !isNew && nanos(is) == nanos(was))
}

// check describes the first field of the changed records that does not follow from the entry, or returns "".
func (e *recordsEntry) check(changed []proto.Message) string {
	if e.cmd != nil && e.meta.LoggedTime != max(e.before.Meta().LoggedTime, e.cmd.LoggedTime) {
		return fmt.Sprintf("the logged time is %d after %v", e.meta.LoggedTime, e.cmd)
	}
	for _, v := range e.events {
		if v.Index != e.meta.Applied || v.LoggedTime != e.meta.LoggedTime || e.cmd != nil && v.WallTime != e.cmd.WallTime {
			return fmt.Sprintf("the index or a time is wrong in the event %v of %v", v, e.cmd)
		}
	}
	for _, record := range changed {
		var was cluster.Resource
		switch is := record.(type) {
		case *logv1.VM:
			was = e.before.VM(is.Name)
			e.checkVM(e.before.VM(is.Name), is)
		case *logv1.Node:
			was = e.before.Node(is.Id)
			e.checkNode(e.before.Node(is.Id), is)
		case *logv1.VMSnapshot:
			was = e.before.Snapshot(is.Name)
			e.checkSnapshot(e.before.Snapshot(is.Name), is)
		case *logv1.ClusterVolume:
			old := e.before.Volume(is.Name)
			if was = old; is.Replication == nil && is.Uid == old.GetUid() {
				e.stamp("order_revision", old.OrderRevision, is.OrderRevision)
				e.created(false, old.CreateTime, is.CreateTime)
			}
		case *logv1.ArtifactRecord:
			old := newest.Named[*logv1.ArtifactRecord](e.before, is.Digest)
			was = old
			e.created(old == nil, old.GetCreateTime(), is.CreateTime)
		default:
			continue
		}
		is := record.(cluster.Resource)
		e.require("revision", is.GetRevision() == e.meta.Applied)
		if cluster.UIDOf(was) == cluster.UIDOf(is) && is.GetChangeRevision() != was.GetChangeRevision() {
			e.require("change_revision", is.GetChangeRevision() == e.meta.Applied && e.cmd.GetRequestId() != "")
		}
		e.checkReferences(record)
		if e.wrong != "" {
			return fmt.Sprintf("%s is wrong\ncommand: %v\nbefore: %v\nafter: %v", e.wrong, e.cmd, was, is)
		}
	}
	return ""
}

// checkReferences checks the ids and names of nodes in a record.
func (e *recordsEntry) checkReferences(record proto.Message) {
	switch r := record.(type) {
	case *logv1.VM:
		for _, p := range []*logv1.Placement{r.Placement, r.Migration.GetOther()} {
			if p != nil {
				n := e.node(p.NodeId)
				e.require("the host of a placement", n.GetHost() != nil && p.Node == n.Name && p.Epoch == n.Host.Epoch)
			}
		}
	case *logv1.ClusterVolume: // a lost volume keeps the id of its removed host
		n := e.node(r.NodeId)
		e.require("node", r.Node == n.GetName() || n == nil && r.NodeId != 0)
	case *logv1.VMSnapshot:
		e.require("node", e.node(r.NodeId) != nil && r.Node == e.node(r.NodeId).Name)
	case *logv1.ArtifactRecord:
		e.require("nodes", isAscending(r.Nodes) && !slices.ContainsFunc(r.Nodes, func(id uint64) bool { return e.node(id) == nil }))
		e.require("unused_since", (r.References == 0) == (r.UnusedSince != 0))
	}
}

func isAscending(ids []uint64) bool {
	return slices.IsSorted(ids) && len(slices.Compact(slices.Clone(ids))) == len(ids)
}

func (e *recordsEntry) checkNode(was, is *logv1.Node) {
	e.created(was == nil, was.GetCreateTime(), is.CreateTime)
	if was == nil {
		return
	}
	e.stamp("server_since", was.ServerSince, is.ServerSince)
	if d := is.Drain; d != nil {
		e.created(was.Drain == nil, was.Drain.GetStartTime(), d.StartTime)
		e.stamp("drain.begun", was.Drain.GetBegun(), d.Begun)
		e.require("the drain", d.Begun != 0 && d.Moved >= was.Drain.GetMoved() && is.Cordoned)
	}
	old := was.Host
	h := is.Host
	if old == nil || h == nil {
		return
	}
	e.stamp("host.revision", old.Revision, h.Revision)
	e.stamp("prepare_revision", old.PrepareRevision, h.PrepareRevision)
	e.stamp("snapshot_revision", old.SnapshotRevision, h.SnapshotRevision)
	e.stamp("withdrawn_revision", old.WithdrawnRevision, h.WithdrawnRevision)
	e.stamp("heard_revision", old.HeardRevision, h.HeardRevision)
	e.require("heard_revision", h.Suspect == old.Suspect && h.EpochState == old.EpochState || h.HeardRevision == e.meta.Applied)
	e.require("lapsed", !h.Lapsed || h.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE)
	if boot := e.cmd.GetHostBoot(); h.Epoch != old.Epoch {
		e.require("the epoch", boot.GetNodeId() == is.Id && h.Epoch == old.Epoch+1 && h.BootId == boot.BootId &&
			h.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE)
		e.require("a mark of the previous epoch", !h.Suspect && !h.Off && !h.Lapsed && !h.SilentEarlier && h.SilentSince == nil && h.WindowStart == nil &&
			h.Shutdown == nil && h.RefusedBoot == "" && h.Sequence == 0 && h.VolumeSequence == 0)
		e.require("facts", boot.GetFacts() == nil || logv1.Equal(h.Facts, boot.Facts))
		return
	}
	e.require("boot_id", h.BootId == old.BootId)
	if fence := e.cmd.GetFence(); h.EpochState != old.EpochState {
		e.require("epoch_state", fence.GetNodeId() == is.Id && fence.Epoch == h.Epoch && h.EpochState > old.EpochState && h.SilentSince != nil &&
			fence.Off == (h.EpochState == logv1.EpochState_EPOCH_STATE_OFF))
	}
	if op := e.cmd.GetSuspect(); op.GetNodeId() == is.Id && h.HeardRevision == e.meta.Applied {
		isLate := op.Lapsed && h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE // the host responds, and has no lease to lose
		e.require("suspect", op.Epoch == h.Epoch && h.Suspect == (op.Suspect && !isLate) && (h.Suspect || !h.Off))
		e.require("the silence", h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE ||
			h.Lapsed == op.Lapsed && h.SilentEarlier == op.UnknownOutage && (h.SilentSince != nil) == (op.Suspect && !op.Lapsed))
	}
	if e.cmd.GetHostReport().GetNodeId() != is.Id {
		e.require("a field that only the host reports", h.Sequence == old.Sequence && h.VolumeSequence == old.VolumeSequence &&
			logv1.Equal(h.Shutdown, old.Shutdown) && (h.Facts == old.Facts || logv1.Equal(h.Facts, old.Facts)))
	}
}

func (e *recordsEntry) checkSnapshot(was, is *logv1.VMSnapshot) {
	isNew := was.GetUid() != is.Uid
	e.created(isNew, was.GetCreateTime(), is.CreateTime)
	e.require("image", is.State != logv1.SnapshotState_SNAPSHOT_STATE_READY || is.Image != nil && is.Message == "")
	e.require("message", is.State != logv1.SnapshotState_SNAPSHOT_STATE_FAILED || is.Message != "")
	if vm := e.before.VM(is.Vm); isNew && is.VmUid != "" {
		p := vm.GetPlacement()
		e.require("the origin", p != nil && is.VmUid == vm.Uid && is.SpecGeneration == vm.Status.SpecGeneration && is.NodeId == p.NodeId &&
			is.Hypervisor == p.Hypervisor && logv1.Equal(is.Incarnation, p.Incarnation))
	} else if !isNew {
		e.require("the origin", is.Vm == was.Vm && is.VmUid == was.VmUid && is.SpecGeneration == was.SpecGeneration && is.NodeId == was.NodeId)
		e.require("disk_mib", is.DiskMib <= was.DiskMib)
	}
}
