package cluster

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// addEvent stores an event. The message is a marker of package text. vm and node may be empty.
func (tx *tx) addEvent(kind vocab.EventType, vm, node, message string) {
	subject := tx.VM(vm)
	if tx.subjectVM.GetName() == vm {
		subject = tx.subjectVM
	}
	tx.eventBy(tx.cmd.GetPrincipal(), kind, vm, subject.GetUid(), node, message)
}

// eventBy stores an event that a principal has caused, possibly with an earlier entry. The VM with
// the uid may no longer exist.
func (tx *tx) eventBy(principal string, kind vocab.EventType, vm, uid, node, message string) {
	if tx.eventCount > 0xffff {
		return
	}

	tx.putRecord(eventKey(tx.index, tx.eventCount), &logv1.Event{
		Index: tx.index, WallTime: tx.cmd.GetWallTime(), Type: string(kind), Vm: vm, Node: node, VmUid: uid,
		Message: message, Principal: principal, LoggedTime: tx.meta.LoggedTime,
	})
	tx.eventCount++

	for range 4 { // old events may be smaller than the new one
		if !tx.dropOldestEvent() {
			return
		}
	}
}

// dropOldestEvent deletes the oldest event, if there are too many or it is too old.
func (tx *tx) dropOldestEvent() (dropped bool) {
	var key string
	var floor uint64
	tx.records.Ascend(eventPrefix, func(k string, r storedRecord) bool {
		oldest := r.msg.(*logv1.Event)
		isOverLimit := tx.eventBytes > tx.retention.EventBytes
		isExpired := oldest.LoggedTime+tx.retention.EventAge < tx.meta.LoggedTime
		if isOverLimit || isExpired {
			key = k
			floor = oldest.Index
		}
		return false
	})
	if key == "" {
		return false
	}

	tx.meta.EventFloor = max(tx.meta.EventFloor, floor)
	tx.deleteRecord(key)
	return true
}

// eventSize returns about how many bytes an event uses.
func eventSize(e *logv1.Event) int {
	return 64 + len(e.Type) + len(e.Vm) + len(e.VmUid) + len(e.Node) + len(e.Message) + len(e.Principal)
}
