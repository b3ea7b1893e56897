package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// The promises about the orders of users.
const (
	ChangesOnRequest = "an order changes only on request"
	RestoresOrders   = "a restore keeps the orders of its backup"
)

// ordersChecker compares the records with the requests. Other checkers read from the records what users have ordered,
// such as whether a VM should run, or whether its disks may be deleted. So they rely on these rules:
//   - A field changes only in an entry whose request is about it, and then has the requested value.
//   - A client gets the answer that the log has.
//   - A restored cluster has the fields of its backup.
type ordersChecker struct {
	answers map[string]*logv1.Response // the first one, by principal and request id
	saved   newest.Records             // from a restore until its first state
}

func (ck *ordersChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.answers = map[string]*logv1.Response{} })
	on(w, func(e world.EntryApplied) {
		w.checks["orders"]++
		checkOrders(w.World, w.before, e.Changes, w.access.acceptedCommand(e.Changes))
		if cmd, resp := w.requestOf(e.Changes); cmd != nil {
			key := cmd.Principal + "\x00" + cmd.RequestId
			ck.answers[key] = cmp.Or(ck.answers[key], resp)
		}
	})
	on(w, func(e client.OperationEnded) {
		op := e.Operation
		want := ck.answers[e.Operation.Key]
		if want != nil && !op.Unknown && op.Verb != client.UploadArchive && // an upload ends with the answer to its second request
			(op.Revision != want.Revision || op.Error.GetReason() != want.Error.GetReason() || op.VM.GetUid() != want.GetVm().GetUid()) {
			w.FailRun("a retry gets the first answer", "%v, and the log has %v", op, want)
		}
	})
	on(w, func(world.RestoreBegun) { ck.saved = w.Saved })
	w.onGap(func(s *cluster.State) {
		checkRestoredOrders(w.World, ck.saved, newest.RecordsOf(s))
		ck.saved = nil
	})
}

// sessionLife is how long a session lasts without a renewal.
const sessionLife = uint64(20 * time.Second)

// ordersEntry is a log entry with the records before it. cmd and op are nil unless it has accepted a request.
type ordersEntry struct {
	before newest.Records
	after  *newest.State
	cmd    *logv1.Command
	op     proto.Message
}

// checkOrders checks the changes of the newest entry. cmd is the request that the entry has accepted, or nil.
func checkOrders(w *world.World, before newest.Records, changes []cluster.Change, cmd *logv1.Command) {
	e := ordersEntry{before, &w.Newest, cmd, newest.OpOf(cmd)}
	for i, c := range changes {
		was := before.Get(c.Key)
		if was == nil || slices.ContainsFunc(changes[i+1:], func(o cluster.Change) bool { return o.Key == c.Key }) {
			continue
		}
		if field := cmp.Or(e.wrongField(was, c.Record), e.wrongTags(was, c.Record)); field != "" {
			w.FailRun(ChangesOnRequest, "index %d: %s of %q\nrequest: %v\nbefore: %v\nafter: %v", c.Index, field, c.Key, e.op, was, c.Record)
		}
	}
}

// wrongField names a field of a record that does not follow from the request, or returns "". now is nil after a deletion.
func (e ordersEntry) wrongField(old, now proto.Message) string {
	switch was := old.(type) {
	case *logv1.VM:
		is, _ := now.(*logv1.VM)
		return e.wrongInVM(was, is)
	case *logv1.Node:
		is, _ := now.(*logv1.Node)
		return e.wrongInNode(was, is)
	case *logv1.Meta:
		want := was.Settings
		is := now.(*logv1.Meta).Settings
		if want != is {
			want = logv1.Clone(want)
			proto.Merge(want, e.cmd.GetSetSettings().GetSettings())
			want.Level = is.Level
		}
		return nameIf("the settings", want != is && !logv1.Equal(want, is))
	case *logv1.Session:
		is, _ := now.(*logv1.Session)
		op := e.cmd.GetSessionOp()
		at := e.after.Meta.LoggedTime
		if op.GetId() == was.Id {
			return nameIf("the renewal", !op.End && is.GetDeadline() != at+sessionLife)
		}
		return nameIf("the end", !was.Ended && (is == nil || is.Ended) && at < was.Deadline)
	case *logv1.VMSnapshot:
		is, _ := now.(*logv1.VMSnapshot)
		const deleting = logv1.SnapshotState_SNAPSHOT_STATE_DELETING
		isOrdered := was.State == deleting || e.cmd.GetDeleteSnapshot().GetName() == was.Name || e.isTemporary(was.Uid)
		hasLeft := e.isLost(was.NodeId) || e.after.Nodes[was.NodeId].GetHost() == nil // a removed server keeps its record until Raft has dropped it
		return nameIf("the deletion", (is == nil || is.State == deleting) && !isOrdered && !hasLeft)
	case *logv1.ClusterVolume:
		is, _ := now.(*logv1.ClusterVolume)
		return nameIf("the number of copies", is != nil && e.cmd == nil && is.Spec.Copies != was.Spec.Copies)
	case *logv1.ClusterNetwork:
		is, _ := now.(*logv1.ClusterNetwork)
		return nameIf("the spec", !logv1.Equal(was.Spec, is.GetSpec()) && !e.isAbout(logv1.Kind_KIND_NETWORK, was.Name))
	case *logv1.FloatingAddress:
		return nameIf("the deletion", now == nil && e.cmd.GetDeleteFloatingAddress().GetAddress() != was.Address)
	}
	return ""
}

func nameIf(field string, isWrong bool) string {
	if isWrong {
		return field
	}
	return ""
}

func (e ordersEntry) isAbout(kind logv1.Kind, name string) bool {
	k, n := record.SubjectOf(e.cmd)
	return k == kind && n == name
}

// isTemporary reports whether a session has created the resource with a uid.
func (e ordersEntry) isTemporary(uid string) bool {
	return newest.Any(e.before, func(s *logv1.Session) bool {
		return slices.ContainsFunc(s.Items, func(i *logv1.SessionItem) bool { return i.Uid == uid })
	})
}

func (e ordersEntry) wrongInVM(was, is *logv1.VM) string {
	var op proto.Message
	if e.isAbout(logv1.Kind_KIND_VM, was.Name) || e.before.Snapshot(e.cmd.GetRestoreSnapshot().GetName()).GetVmUid() == was.Uid {
		op = e.op
	}
	deletion, _ := op.(*logv1.DeleteVMOp)
	switch isDeleted := is.GetUid() != was.Uid || is.Deleting; {
	case isDeleted != (was.Deleting || deletion != nil):
		return nameIf("the deletion", !isDeleted || !was.Spec.DeleteAfterEnd)
	case is.GetUid() != was.Uid:
		return ""
	case is.KeepDisks != (was.KeepDisks || !was.Deleting && deletion.GetKeepDisks()):
		return "keep_disks"
	case is.DeleteVolumes != (was.DeleteVolumes || deletion.GetVolumes()):
		return "delete_volumes"
	}
	switch op := op.(type) {
	case *logv1.PowerOp:
		return nameIf("the run", op.Restart && is.RunGeneration == was.RunGeneration || op.Run && !op.Restart && is.Paused != was.Paused)
	case *logv1.PauseOp, *logv1.DeleteVMOp, *logv1.RestoreSnapshotOp:
		return ""
	case *logv1.UpdateVMOp, *logv1.RollbackVMOp, *logv1.BuildVMOp:
	default:
		if is.SpecGeneration != was.SpecGeneration || is.WrittenSpec != was.WrittenSpec && !logv1.Equal(is.WrittenSpec, was.WrittenSpec) {
			return "the spec"
		}
	}
	if was.Run && !is.Run && e.hasLostData(was) {
		return ""
	}
	return cmp.Or(
		nameIf("the run", is.Run != was.Run || is.RunGeneration != was.RunGeneration),
		nameIf("the pause", is.Paused != was.Paused && was.PauseSession == 0))
}

func (e ordersEntry) isLost(node uint64) bool {
	return node != 0 && (e.after.Nodes[node] == nil || e.after.Nodes[node].Lost)
}

// hasLostData reports whether a host with a VM, or with one of its volumes, was removed as lost. The VM is then stopped.
func (e ordersEntry) hasLostData(vm *logv1.VM) bool {
	isLost := e.isLost
	return isLost(vm.Placement.GetNodeId()) ||
		slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return isLost(e.before.Volume(h.Volume).GetNodeId()) })
}

func (e ordersEntry) wrongInNode(was, is *logv1.Node) string {
	var op proto.Message
	if e.isAbout(logv1.Kind_KIND_NODE, was.Name) {
		op = e.op
	}
	cordoned := was.Cordoned
	drain := was.Drain
	switch op := op.(type) {
	case *logv1.RemoveNodeOp:
		return nameIf("the confirmation", is.GetHost().GetOff() && !was.Host.Off && !op.Off)
	case *logv1.CordonOp:
		cordoned = op.Cordoned
		if !cordoned {
			drain = nil
		}
	case *logv1.DrainOp:
		cordoned = true
		drain = &logv1.Drain{Parallel: cmp.Or(op.Parallel, is.Drain.GetParallel()), StopLocal: op.StopLocal || drain.GetStopLocal()}
	}
	if is == nil {
		return nameIf("the removal", !was.Lost && was.Server != logv1.ServerState_SERVER_STATE_LEAVING)
	}
	_, isConfirmed := op.(*logv1.ConfirmOffOp)
	return cmp.Or(
		nameIf("the removal", is.Lost != was.Lost),
		nameIf("the cordon", is.Cordoned != cordoned),
		nameIf("the drain", is.Drain.GetParallel() != drain.GetParallel() || is.Drain.GetStopLocal() != drain.GetStopLocal()),
		nameIf("the confirmation", is.Host.GetOff() && !was.Host.Off && !isConfirmed))
}

// wrongTags reports the labels or annotations that have changed, although the request does not name them.
func (e ordersEntry) wrongTags(old, now proto.Message) string {
	was, _ := old.(cluster.Resource)
	is, _ := now.(cluster.Resource)
	if is == nil || is.GetTags() == was.GetTags() || cluster.UIDOf(is) != cluster.UIDOf(was) {
		return ""
	}
	c := e.cmd.GetTags()
	return cmp.Or(
		nameIf("the labels", !keepsOthers(was.GetTags().GetLabels(), is.GetTags().GetLabels(), c.GetLabels(), c.GetRemoveLabels())),
		nameIf("the annotations", !keepsOthers(was.GetTags().GetAnnotations(), is.GetTags().GetAnnotations(), c.GetAnnotations(), c.GetRemoveAnnotations())))
}

func keepsOthers(was, is, set map[string]string, removed []string) bool {
	others := func(m map[string]string) map[string]string {
		m = maps.Clone(m)
		maps.DeleteFunc(m, func(key, _ string) bool {
			_, isSet := set[key]
			return isSet || slices.Contains(removed, key) || slices.Contains(removed, "*")
		})
		return m
	}
	return maps.Equal(others(was), others(is))
}
