package cluster

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// retention limits the answers that the state keeps for retries, and the removals and events that it
// keeps for watchers.
type retention struct {
	answers    int
	removals   int
	eventBytes int
	eventAge   uint64 // nanoseconds of logged time
}

// addEvent stores an event. The message is a marker of package text. vm and node may be empty.
func (s *State) addEvent(e *entry, kind, vm, node, message string) {
	subject := s.VM(vm)
	if e.subjectVM.GetName() == vm {
		subject = e.subjectVM
	}
	s.eventBy(e, e.cmd.GetPrincipal(), kind, vm, subject.GetUid(), node, message)
}

// eventBy stores an event that a principal has caused, possibly with an earlier entry. The VM with
// the uid may no longer exist.
func (s *State) eventBy(e *entry, principal, kind, vm, uid, node, message string) {
	if e.eventCount > 0xffff {
		return
	}
	s.putRecord(eventKey(e.index, e.eventCount), &logv1.Event{
		Index: e.index, WallTime: e.cmd.GetWallTime(), Type: kind, Vm: vm, Node: node, VmUid: uid,
		Message: message, Principal: principal, LoggedTime: s.meta.LoggedTime,
	})
	e.eventCount++
	for range 4 { // old events may be smaller than the new one
		if !s.dropOldestEvent() {
			return
		}
	}
}

// dropOldestEvent deletes the oldest event, if there are too many or it is too old.
func (s *State) dropOldestEvent() (dropped bool) {
	key, floor := "", uint64(0)
	s.records.Ascend(eventPrefix, func(k string, r record) bool {
		if old := r.msg.(*logv1.Event); s.eventBytes > s.retention.eventBytes || old.LoggedTime+s.retention.eventAge < s.meta.LoggedTime {
			key, floor = k, old.Index
		}
		return false
	})
	if key == "" {
		return false
	}
	s.meta.EventFloor = floor
	s.deleteRecord(key)
	return true
}

// eventSize returns about how many bytes an event uses.
func eventSize(e *logv1.Event) int {
	return 64 + len(e.Type) + len(e.Vm) + len(e.VmUid) + len(e.Node) + len(e.Message) + len(e.Principal)
}
