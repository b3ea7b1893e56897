package check

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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
	types   []string
	applies func(was, is *T) bool
}

func (ck *eventsChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	w.onGap(func(*cluster.State) { ck.records = map[string]proto.Message{} })
}

var vmEventRules = []eventRule[logv1.VM]{
	{[]string{"VMDeleted"}, func(_, is *logv1.VM) bool { return is == nil }},
	{[]string{"VMPlaced", "VMSwitched"}, func(was, is *logv1.VM) bool { return is.GetPlacement() != nil && !samePlacement(was, is) }},
	{[]string{"VMReleased", "VMSwitched"}, func(was, is *logv1.VM) bool { return was.Placement != nil && !samePlacement(was, is) }},
	{[]string{"VMMigrating"}, func(was, is *logv1.VM) bool { return is.GetMigration().GetId() > was.Migration.GetId() }},
	{[]string{"VMHeld"}, func(was, is *logv1.VM) bool { return is.GetPlacement().GetHeld() && !was.Placement.GetHeld() }},
	{[]string{"VMMoving", "VMMigrating", "VMNotStarted"}, func(was, is *logv1.VM) bool {
		return is.GetPlacement().GetLeaving() && !was.Placement.GetLeaving()
	}},
	{[]string{"VMStartOrdered", "VMRestartOrdered", "RestoreOrdered"}, func(was, is *logv1.VM) bool { return is.GetRun() && !was.Run }},
	{[]string{"VMPauseOrdered", "RestoreOrdered"}, func(was, is *logv1.VM) bool { return is.GetPaused() && !was.Paused }},
	{[]string{"VMUnhealthy"}, func(was, is *logv1.VM) bool {
		const unhealthy = logv1.HealthState_HEALTH_STATE_UNHEALTHY
		return is.GetStatus().GetHealth() == unhealthy && was.Status.GetHealth() != unhealthy
	}},
}

var nodeEventRules = []eventRule[logv1.Node]{
	{[]string{"NodeRemoved", "NodeLost"}, func(was, is *logv1.Node) bool { return is == nil && !was.Lost && !cluster.IsServer(was) }},
	{[]string{"NodeLost"}, func(was, is *logv1.Node) bool { return is.GetLost() && !was.Lost }},
	{[]string{"NodeCordoned", "NodeDraining", "NodeLost", "NodeRemoved"}, func(was, is *logv1.Node) bool { return is.GetCordoned() && !was.Cordoned }},
	{[]string{"NodeUncordoned"}, func(was, is *logv1.Node) bool { return is != nil && !is.Cordoned && was.Cordoned }},
	{[]string{"NodeDrained"}, func(was, is *logv1.Node) bool { return is.GetDrain().GetDone() && !was.Drain.GetDone() }},
	{[]string{"HostShuttingDown", "HostShutDown", "HostShutdownCancelled", "HostEpoch"}, func(was, is *logv1.Node) bool {
		return is.GetHost() != nil && !logv1.Equal(is.Host.Shutdown, was.Host.GetShutdown())
	}},
	{[]string{"HostEpoch"}, func(was, is *logv1.Node) bool { return is.GetHost().GetEpoch() > was.Host.GetEpoch() }},
	{[]string{"HostSuspect", "HostFenced", "NodeLost"}, func(was, is *logv1.Node) bool { return is.GetHost().GetSuspect() && !was.Host.GetSuspect() }},
	{[]string{"ServerAbsent"}, func(was, is *logv1.Node) bool { return is.GetAbsence() != nil && was.Absence == nil }},
	{[]string{"NodeDemoted"}, func(was, is *logv1.Node) bool { return is.GetDemoted() && !was.Demoted }},
	{[]string{"NodeMoved", "NodeReadmitted", "NodeLost"}, func(was, is *logv1.Node) bool { return is != nil && is.Address != was.Address }},
}

// requestEvents has the event that each accepted request of a kind must leave, by its operation.
var requestEvents = map[string]string{
	"create_token": "TokenCreated", "delete_token": "TokenRevoked", "delete_user": "UserRemoved", "set_pins": "PinsSet",
	"create_network": "NetworkCreated", "delete_network": "NetworkDeleted", "create_volume": "VolumeCreated",
	"delete_secret": "SecretDeleted", "add_floating_address": "AddressAdded", "delete_floating_address": "AddressDeleted",
	"create_snapshot": "SnapshotOrdered", "restore_snapshot": "RestoreOrdered", "migrate_vm": "VMMigrating",
}

func (ck *eventsChecker) checkRequest(w *env, cmd *logv1.Command, events []*logv1.Event) {
	if cmd == nil || isDryRun(cmd) {
		return
	}
	name := client.OpName(cmd)
	if want := requestEvents[name]; want != "" && !slices.ContainsFunc(events, func(e *logv1.Event) bool { return e.Type == want && e.Principal != "" }) {
		w.FailRun(hasEvent, "index %d: %s needs the event %s with its user, and has %v", w.Newest.Index, name, want, events)
	}
}

func samePlacement(a, b *logv1.VM) bool {
	return a.GetPlacement().GetIncarnation().GetIndex() == b.GetPlacement().GetIncarnation().GetIndex()
}

// missingEvent returns the types of the first rule that applies and is not met, or nil.
func missingEvent[T any](rules []eventRule[T], was, is *T, events []*logv1.Event, isAbout func(*logv1.Event) bool) []string {
	for _, rule := range rules {
		if rule.applies(was, is) && !slices.ContainsFunc(events, func(e *logv1.Event) bool { return slices.Contains(rule.types, e.Type) && isAbout(e) }) {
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
		var missing []string
		switch was := ck.records[c.Key].(type) {
		case *logv1.VM:
			is, _ := c.Record.(*logv1.VM)
			name = was.Name
			missing = missingEvent(vmEventRules, was, is, events, func(e *logv1.Event) bool {
				return e.Vm == was.Name && e.VmUid == was.Uid &&
					(e.Type != "VMDeleted" || was.Spec.DeleteAfterEnd || e.Principal != "" && e.Principal == was.DeletedBy)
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
