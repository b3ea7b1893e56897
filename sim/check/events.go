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

// eventRule requires an event of one of the types if a record has changed in a certain way.
type eventRule[T any] struct {
	// applies gets the record before and after the entry. The second is nil for a deletion.
	applies func(old, now *T) bool
	types   []vocab.EventType
}

func anyEventOf(types ...vocab.EventType) []vocab.EventType { return types }

func (ck *eventsChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	w.onGap(func(*cluster.State) { ck.records = map[string]proto.Message{} })
}

var vmEventRules = []eventRule[logv1.VM]{
	{
		applies: func(_, now *logv1.VM) bool { return now == nil },
		types:   anyEventOf(vocab.EventVMDeleted),
	},
	{
		applies: func(old, now *logv1.VM) bool { return now.GetPlacement() != nil && placedAt(old) != placedAt(now) },
		types:   anyEventOf(vocab.EventVMPlaced, vocab.EventVMSwitched),
	},
	{
		applies: func(old, now *logv1.VM) bool { return old.Placement != nil && placedAt(old) != placedAt(now) },
		types:   anyEventOf(vocab.EventVMReleased, vocab.EventVMSwitched),
	},
	{
		applies: func(old, now *logv1.VM) bool { return now.GetMigration().GetId() > old.Migration.GetId() },
		types:   anyEventOf(vocab.EventVMMigrating),
	},
	{
		applies: func(old, now *logv1.VM) bool { return now.GetPlacement().GetHeld() && !old.Placement.GetHeld() },
		types:   anyEventOf(vocab.EventVMHeld),
	},
	{
		applies: func(old, now *logv1.VM) bool { return now.GetPlacement().GetLeaving() && !old.Placement.GetLeaving() },
		types:   anyEventOf(vocab.EventVMMoving, vocab.EventVMMigrating, vocab.EventVMNotStarted),
	},
	{
		applies: func(old, now *logv1.VM) bool { return now.GetRun() && !old.Run },
		types:   anyEventOf(vocab.EventVMStartRequested, vocab.EventVMRestartRequested, vocab.EventRestoreRequested),
	},
	{
		applies: func(old, now *logv1.VM) bool { return now.GetPaused() && !old.Paused },
		types:   anyEventOf(vocab.EventVMPauseRequested, vocab.EventRestoreRequested),
	},
	{
		applies: func(old, now *logv1.VM) bool {
			const unhealthy = logv1.HealthState_HEALTH_STATE_UNHEALTHY
			return now.GetStatus().GetHealth() == unhealthy && old.Status.GetHealth() != unhealthy
		},
		types: anyEventOf(vocab.EventVMUnhealthy),
	},
	{
		applies: func(old, now *logv1.VM) bool {
			return len(now.GetStatus().GetBoot().GetFailedUnits()) > len(old.Status.GetBoot().GetFailedUnits())
		},
		types: anyEventOf(vocab.EventVMUnhealthy),
	},
}

var nodeEventRules = []eventRule[logv1.Node]{
	{
		applies: func(old, now *logv1.Node) bool { return now == nil && !old.Lost && !cluster.IsServer(old) },
		types:   anyEventOf(vocab.EventNodeRemoved, vocab.EventNodeLost),
	},
	{
		applies: func(old, now *logv1.Node) bool { return now.GetLost() && !old.Lost },
		types:   anyEventOf(vocab.EventNodeLost),
	},
	{
		applies: func(old, now *logv1.Node) bool { return now.GetCordoned() && !old.Cordoned },
		types:   anyEventOf(vocab.EventNodeCordoned, vocab.EventNodeDraining, vocab.EventNodeLost, vocab.EventNodeRemoved),
	},
	{
		applies: func(old, now *logv1.Node) bool { return now != nil && !now.Cordoned && old.Cordoned },
		types:   anyEventOf(vocab.EventNodeUncordoned),
	},
	{
		applies: func(old, now *logv1.Node) bool { return now.GetDrain().GetDone() && !old.Drain.GetDone() },
		types:   anyEventOf(vocab.EventNodeDrained),
	},
	{
		applies: func(old, now *logv1.Node) bool {
			return now.GetHost() != nil && !logv1.Equal(now.Host.Shutdown, old.Host.GetShutdown())
		},
		types: anyEventOf(vocab.EventHostShuttingDown, vocab.EventHostShutDown, vocab.EventHostShutdownCancelled, vocab.EventHostEpoch),
	},
	{
		applies: func(old, now *logv1.Node) bool { return now.GetHost().GetEpoch() > old.Host.GetEpoch() },
		types:   anyEventOf(vocab.EventHostEpoch),
	},
	{
		applies: func(old, now *logv1.Node) bool { return now.GetHost().GetSuspect() && !old.Host.GetSuspect() },
		types:   anyEventOf(vocab.EventHostSuspect, vocab.EventHostFenced, vocab.EventNodeLost),
	},
	{
		applies: func(old, now *logv1.Node) bool { return now.GetAbsence() != nil && old.Absence == nil },
		types:   anyEventOf(vocab.EventServerAbsent),
	},
	{
		applies: func(old, now *logv1.Node) bool { return now.GetDemoted() && !old.Demoted },
		types:   anyEventOf(vocab.EventNodeDemoted),
	},
	{
		applies: func(old, now *logv1.Node) bool { return now != nil && now.Address != old.Address },
		types:   anyEventOf(vocab.EventNodeMoved, vocab.EventNodeReadmitted, vocab.EventNodeLost),
	},
	{
		applies: func(old, now *logv1.Node) bool {
			return len(now.GetUnacceptedAddresses()) > len(old.UnacceptedAddresses)
		},
		types: anyEventOf(vocab.EventNodeAddressFound),
	},
}

// requestEvents has the event that each accepted request of a kind must leave, by its operation.
var requestEvents = map[string]vocab.EventType{
	"create_token":            vocab.EventTokenCreated,
	"delete_token":            vocab.EventTokenRevoked,
	"delete_user":             vocab.EventUserRemoved,
	"set_pins":                vocab.EventPinsSet,
	"enable_backups":          vocab.EventBackupsEnabled,
	"accept_backup_loss":      vocab.EventBackupsGivenUp,
	"resume_pruning":          vocab.EventPruningResumed,
	"create_network":          vocab.EventNetworkCreated,
	"delete_network":          vocab.EventNetworkDeleted,
	"create_volume":           vocab.EventVolumeCreated,
	"delete_secret":           vocab.EventSecretDeleted,
	"add_floating_address":    vocab.EventAddressAdded,
	"update_floating_address": vocab.EventAddressUpdated,
	"delete_floating_address": vocab.EventAddressDeleted,
	"create_snapshot":         vocab.EventSnapshotRequested,
	"restore_snapshot":        vocab.EventRestoreRequested,
	"restore_backup":          vocab.EventDataRestored,
	"migrate_vm":              vocab.EventVMMigrating,
}

func (ck *eventsChecker) onEntry(w *env, latest *newest.State, entry []cluster.Change) {
	var events []*logv1.Event
	for i := range entry {
		if event, ok := entry[i].Record.(*logv1.Event); ok {
			events = append(events, event)
		}
	}
	ck.checkRequest(w, w.access.acceptedCommand(entry), events)

	for i := range entry {
		change := &entry[i]
		_, isVM := change.VM()
		_, isNode := change.Node()
		if !isVM && !isNode {
			continue
		}

		w.checks["events"]++
		name, missing := missingEventOf(ck.records[change.Key], change.Record, events)
		ck.records[change.Key] = change.Record
		if missing != nil {
			w.FailRun(hasEvent, "index %d: the change of %s needs one of the events %v, and has %v", latest.Index, name, missing, events)
		}
	}
}

// checkRequest checks the events of an accepted command, which may be nil.
func (ck *eventsChecker) checkRequest(w *env, cmd *logv1.Command, events []*logv1.Event) {
	if cmd == nil || isDryRun(cmd) {
		return
	}

	name := client.OpName(cmd)
	want := requestEvents[name]
	isWanted := func(e *logv1.Event) bool { return vocab.TypeOf(e) == want && e.Principal != "" }
	if want != "" && !slices.ContainsFunc(events, isWanted) {
		w.FailRun(hasEvent, "index %d: %s needs the event %s with its user, and has %v", w.Newest.Index, name, want, events)
	}
}

// missingEventOf returns the name of a changed VM or node, and the types of an event that it lacks. A new record lacks none.
func missingEventOf(before, after proto.Message, events []*logv1.Event) (name string, missing []vocab.EventType) {
	switch old := before.(type) {
	case *logv1.VM:
		now, _ := after.(*logv1.VM)
		isAbout := func(e *logv1.Event) bool { return isEventOfVM(e, old) }
		return old.Name, missingEvent(vmEventRules, old, now, events, isAbout)
	case *logv1.Node: // the entry may have renamed the node
		now, _ := after.(*logv1.Node)
		isAbout := func(e *logv1.Event) bool { return e.Node == old.Name || (now != nil && e.Node == now.Name) }
		return old.Name, missingEvent(nodeEventRules, old, now, events, isAbout)
	}
	return "", nil
}

// isEventOfVM reports whether an event names a VM. The event of a deletion must also name the user who has asked for it.
func isEventOfVM(event *logv1.Event, vm *logv1.VM) bool {
	if event.Vm != vm.Name || event.VmUid != vm.Uid {
		return false
	}
	needsUser := vocab.TypeOf(event) == vocab.EventVMDeleted && !vm.Spec.DeleteAfterEnd
	namesUser := event.Principal != "" && event.Principal == vm.DeletedBy
	return !needsUser || namesUser
}

// missingEvent returns the types of the first rule that applies and is not met, or nil.
func missingEvent[T any](rules []eventRule[T], old, now *T, events []*logv1.Event, isAbout func(*logv1.Event) bool) []vocab.EventType {
	for _, rule := range rules {
		meetsRule := func(e *logv1.Event) bool { return slices.Contains(rule.types, vocab.TypeOf(e)) && isAbout(e) }
		if rule.applies(old, now) && !slices.ContainsFunc(events, meetsRule) {
			return rule.types
		}
	}
	return nil
}
