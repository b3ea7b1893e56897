package check

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// eventsChecker checks that each important change of a VM or a node has an event in the same entry.
// The event of a deletion names the user who asked for it, and so do those of requestEvents.
type eventsChecker struct {
	records map[string]proto.Message // the VMs and nodes before the entry, by key
}

const hasEvent = "an important change has an event"

// eventRule requires an event of one of the types if a record has changed in a certain way. The
// argument is of applies is nil for a deletion.
type eventRule[T any] struct {
	types   []vocab.EventType
	applies func(was, is *T) bool
}

func (ck *eventsChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	w.onGap(func(*cluster.State) { ck.records = map[string]proto.Message{} })
}

var vmEventRules = []eventRule[logv1.VM]{
	{[]vocab.EventType{vocab.EventVMDeleted}, func(_, is *logv1.VM) bool { return is == nil }},
	{[]vocab.EventType{vocab.EventVMPlaced, vocab.EventVMSwitched}, func(was, is *logv1.VM) bool { return is.GetPlacement() != nil && !samePlacement(was, is) }},
	{[]vocab.EventType{vocab.EventVMReleased, vocab.EventVMSwitched}, func(was, is *logv1.VM) bool { return was.Placement != nil && !samePlacement(was, is) }},
	{[]vocab.EventType{vocab.EventVMMigrating}, func(was, is *logv1.VM) bool { return is.GetMigration().GetId() > was.Migration.GetId() }},
	{[]vocab.EventType{vocab.EventVMHeld}, func(was, is *logv1.VM) bool { return is.GetPlacement().GetHeld() && !was.Placement.GetHeld() }},
	{[]vocab.EventType{vocab.EventVMMoving, vocab.EventVMMigrating, vocab.EventVMNotStarted}, func(was, is *logv1.VM) bool {
		return is.GetPlacement().GetLeaving() && !was.Placement.GetLeaving()
	}},
	{[]vocab.EventType{vocab.EventVMStartOrdered, vocab.EventVMRestartOrdered, vocab.EventRestoreOrdered}, func(was, is *logv1.VM) bool { return is.GetRun() && !was.Run }},
	{[]vocab.EventType{vocab.EventVMPauseOrdered, vocab.EventRestoreOrdered}, func(was, is *logv1.VM) bool { return is.GetPaused() && !was.Paused }},
	{[]vocab.EventType{vocab.EventVMUnhealthy}, func(was, is *logv1.VM) bool {
		const unhealthy = logv1.HealthState_HEALTH_STATE_UNHEALTHY
		return is.GetStatus().GetHealth() == unhealthy && was.Status.GetHealth() != unhealthy
	}},
}

var nodeEventRules = []eventRule[logv1.Node]{
	{[]vocab.EventType{vocab.EventNodeRemoved, vocab.EventNodeLost}, func(was, is *logv1.Node) bool { return is == nil && !was.Lost && !cluster.IsServer(was) }},
	{[]vocab.EventType{vocab.EventNodeLost}, func(was, is *logv1.Node) bool { return is.GetLost() && !was.Lost }},
	{[]vocab.EventType{vocab.EventNodeCordoned, vocab.EventNodeDraining, vocab.EventNodeLost, vocab.EventNodeRemoved}, func(was, is *logv1.Node) bool { return is.GetCordoned() && !was.Cordoned }},
	{[]vocab.EventType{vocab.EventNodeUncordoned}, func(was, is *logv1.Node) bool { return is != nil && !is.Cordoned && was.Cordoned }},
	{[]vocab.EventType{vocab.EventNodeDrained}, func(was, is *logv1.Node) bool { return is.GetDrain().GetDone() && !was.Drain.GetDone() }},
	{[]vocab.EventType{vocab.EventHostShuttingDown, vocab.EventHostShutDown, vocab.EventHostShutdownCancelled, vocab.EventHostEpoch}, func(was, is *logv1.Node) bool {
		return is.GetHost() != nil && !logv1.Equal(is.Host.Shutdown, was.Host.GetShutdown())
	}},
	{[]vocab.EventType{vocab.EventHostEpoch}, func(was, is *logv1.Node) bool { return is.GetHost().GetEpoch() > was.Host.GetEpoch() }},
	{[]vocab.EventType{vocab.EventHostSuspect, vocab.EventHostFenced, vocab.EventNodeLost}, func(was, is *logv1.Node) bool { return is.GetHost().GetSuspect() && !was.Host.GetSuspect() }},
	{[]vocab.EventType{vocab.EventServerAbsent}, func(was, is *logv1.Node) bool { return is.GetAbsence() != nil && was.Absence == nil }},
	{[]vocab.EventType{vocab.EventNodeDemoted}, func(was, is *logv1.Node) bool { return is.GetDemoted() && !was.Demoted }},
	{[]vocab.EventType{vocab.EventNodeMoved, vocab.EventNodeReadmitted, vocab.EventNodeLost}, func(was, is *logv1.Node) bool { return is != nil && is.Address != was.Address }},
}

// requestEvents has the event that each accepted request of a kind must leave, by its operation.
var requestEvents = map[string]vocab.EventType{
	"create_token": vocab.EventTokenCreated, "delete_token": vocab.EventTokenRevoked, "delete_user": vocab.EventUserRemoved, "set_pins": vocab.EventPinsSet,
	"create_network": vocab.EventNetworkCreated, "delete_network": vocab.EventNetworkDeleted, "create_volume": vocab.EventVolumeCreated,
	"delete_secret": vocab.EventSecretDeleted, "add_floating_address": vocab.EventAddressAdded, "delete_floating_address": vocab.EventAddressDeleted,
	"create_snapshot": vocab.EventSnapshotOrdered, "restore_snapshot": vocab.EventRestoreOrdered, "migrate_vm": vocab.EventVMMigrating,
}

func (ck *eventsChecker) checkRequest(w *env, cmd *logv1.Command, events []*logv1.Event) {
	if cmd == nil || isDryRun(cmd) {
		return
	}
	name := client.OpName(cmd)
	if want := requestEvents[name]; want != "" && !slices.ContainsFunc(events, func(e *logv1.Event) bool { return vocab.TypeOf(e) == want && e.Principal != "" }) {
		w.FailRun(hasEvent, "index %d: %s needs the event %s with its user, and has %v", w.Newest.Index, name, want, events)
	}
}

func samePlacement(a, b *logv1.VM) bool {
	return a.GetPlacement().GetIncarnation().GetIndex() == b.GetPlacement().GetIncarnation().GetIndex()
}

// missingEvent returns the types of the first rule that applies and is not met, or nil.
func missingEvent[T any](rules []eventRule[T], was, is *T, events []*logv1.Event, isAbout func(*logv1.Event) bool) []vocab.EventType {
	for _, rule := range rules {
		if rule.applies(was, is) && !slices.ContainsFunc(events, func(e *logv1.Event) bool { return slices.Contains(rule.types, vocab.TypeOf(e)) && isAbout(e) }) {
			return rule.types
		}
	}
	return nil
}

func (ck *eventsChecker) onEntry(w *env, n *newest.State, entry []cluster.Change) {
	var events []*logv1.Event
	for i := range entry {
		if e, ok := entry[i].Record.(*logv1.Event); ok {
			events = append(events, e)
		}
	}
	ck.checkRequest(w, w.access.acceptedCommand(entry), events)
	for i := range entry {
		c := &entry[i]
		_, isVM := c.VM()
		if _, isNode := c.Node(); !isVM && !isNode {
			continue
		}
		var name string
		var missing []vocab.EventType
		switch was := ck.records[c.Key].(type) {
		case *logv1.VM:
			is, _ := c.Record.(*logv1.VM)
			name = was.Name
			missing = missingEvent(vmEventRules, was, is, events, func(e *logv1.Event) bool {
				return e.Vm == was.Name && e.VmUid == was.Uid &&
					(vocab.TypeOf(e) != vocab.EventVMDeleted || was.Spec.DeleteAfterEnd || e.Principal != "" && e.Principal == was.DeletedBy)
			})
		case *logv1.Node:
			is, _ := c.Record.(*logv1.Node)
			name = was.Name
			missing = missingEvent(nodeEventRules, was, is, events, func(e *logv1.Event) bool {
				return e.Node == was.Name || is != nil && e.Node == is.Name
			})
		}
		w.checks["events"]++
		ck.records[c.Key] = c.Record
		if missing != nil {
			w.FailRun(hasEvent, "index %d: the change of %s needs one of the events %v, and has %v", n.Index, name, missing, events)
		}
	}
}
