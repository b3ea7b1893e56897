package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (s *scene) eventsAfter(index uint64) []*logv1.Event {
	return listOf(func(f func(*logv1.Event) bool) { s.Events(index, f) })
}

func TestEventNamesItsVMAndItsCause(t *testing.T) {
	s := equippedScene(t)
	uid := s.runVM("web", imageSpec()).Uid
	wantLast := func(kind, node, message string) {
		t.Helper()
		list := s.eventsAfter(s.index - 1)
		wantProto(t, list[len(list)-1], &logv1.Event{
			Index: s.index, WallTime: s.wall, LoggedTime: s.now, Type: kind, Vm: "web", VmUid: uid, Node: node, Message: message, Principal: "alice",
		})
	}
	s.accept(&logv1.PowerOp{Name: "web"})
	wantLast("VMStopRequested", "ant", text.VMStopRequested.With())
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.deleteAndAck("web")
	wantLast("VMDeleted", "", text.VMDeleted.With())
}

func TestEventExpiresJustAfterAWeek(t *testing.T) {
	s := equippedScene(t)
	first := s.eventsAfter(0)[0]
	for late, floor := range []uint64{0, first.Index} {
		s.setNextTime(first.LoggedTime + uint64(7*24*time.Hour) + uint64(late))
		s.addVolume(fmt.Sprint("v", late), 5, "")
		wantEqual(t, s.Meta().EventFloor, floor)
		wantEqual(t, s.eventsAfter(0)[0] == first, late == 0)
	}
}

func TestOldestEventsGiveWayToNewOnes(t *testing.T) {
	s := equippedScene(t)
	wantEqual(t, s.retention.EventBytes, 8<<20) // docs/spec/security.md
	before := s.eventBytes
	s.addVolume("v1", 5, "")
	old := s.eventsAfter(0)
	s.retention.EventBytes = 2*s.eventBytes - before // exactly one more such event fits
	s.addVolume("v2", 5, "")
	wantList(t, s.eventsAfter(0)[:len(old)], old...)
	s.addVolume(strings.Repeat("v", 60), 5, "")
	wantProto(t, s.eventsAfter(0)[0], old[2])
	wantEqual(t, s.Meta().EventFloor, old[1].Index)
}

func TestEventSizeCountsEveryString(t *testing.T) {
	x := func(n int) string { return strings.Repeat("x", n) }
	e := &logv1.Event{Type: x(1), Vm: x(2), VmUid: x(4), Node: x(8), Message: x(16), Principal: x(32)}
	wantEqual(t, eventSize(e)-eventSize(&logv1.Event{}), 63)
}

// The key of an event has two bytes for its position in the entry.
func TestEventsOfOneEntryKeepTheirOrderUpToTheLimit(t *testing.T) {
	s := equippedScene(t)
	s.apply(&logv1.PlaceOp{})
	var want []event
	for _, position := range []int{0, 255, 256, 0xff00, 0xffff, 0x10000} {
		(&tx{State: s.State, index: s.index, eventCount: position}).addEvent("Test", "", "", fmt.Sprint(position))
		want = append(want, event{kind: "Test", message: fmt.Sprint(position)})
	}
	s.wantEvents(want[:5]...)
	wantList(t, s.eventsAfter(s.index))
}
