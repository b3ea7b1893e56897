package cluster

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// addEvent stores an event. The message is a marker of package text. vm and node may be empty.
func (tx *tx) addEvent(kind vocab.EventType, vm, node, message string) {
	subject := tx.subjectVM // the entry creates this VM, so the state may not have it yet
	if subject.GetName() != vm {
		subject = tx.VM(vm)
	}
	tx.eventBy(tx.cmd.GetPrincipal(), kind, vm, subject.GetUid(), node, message)
}

// eventBy stores an event that a principal has caused, possibly with an earlier entry. The VM with
// the uid may no longer exist.
func (tx *tx) eventBy(principal string, kind vocab.EventType, vm, uid, node, message string) {
	// The key of an event has two bytes for its number within the entry.
	const maxEventNumber = 1<<16 - 1
	if tx.eventCount > maxEventNumber {
		return
	}

	tx.putRecord(eventKey(tx.index, tx.eventCount), &logv1.Event{
		Index:      tx.index,
		WallTime:   tx.cmd.GetWallTime(),
		Type:       string(kind),
		Vm:         vm,
		Node:       node,
		VmUid:      uid,
		Message:    message,
		Principal:  principal,
		LoggedTime: tx.meta.LoggedTime,
	})
	tx.eventCount++

	// Old events may be smaller than the new one, so dropping only one could let the total grow.
	const maxDroppedPerEvent = 4
	for range maxDroppedPerEvent {
		if !tx.dropOldestEvent() {
			return
		}
	}
}

// dropOldestEvent deletes the oldest event if there are too many or it is too old, and reports whether it did.
func (tx *tx) dropOldestEvent() bool {
	key, first, hasEvents := tx.records.of(eventPrefix).Min() // no other key begins with that letter
	if !hasEvents {
		return false
	}
	oldest := first.msg.(*logv1.Event)

	isOverLimit := tx.eventBytes > tx.retention.EventBytes
	isExpired := oldest.LoggedTime+tx.retention.EventAge < tx.meta.LoggedTime
	if !isOverLimit && !isExpired {
		return false
	}

	// A watch can't resume from before the floor, so it never misses this event unnoticed.
	tx.meta.EventFloor = max(tx.meta.EventFloor, oldest.Index)
	tx.deleteRecord(key)
	return true
}

// eventSize returns about how many bytes an event uses.
func eventSize(e *logv1.Event) int {
	const fixedBytes = 64
	return fixedBytes + len(e.Type) + len(e.Vm) + len(e.VmUid) + len(e.Node) + len(e.Message) + len(e.Principal)
}
