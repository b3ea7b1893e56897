package check

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
)

func TestOmittedAssignmentExplainsOnlyItsOwnCorrection(t *testing.T) {
	for _, c := range []struct {
		name, vm, host string
		vms, events    int
		wantAlarm      bool
	}{
		{name: "the omitted assignment", vm: "web", host: "n2", vms: 1, events: 1},
		{name: "another VM", vm: "db", host: "n2", vms: 1, events: 1, wantAlarm: true},
		{name: "another host", vm: "web", host: "n3", vms: 1, events: 1, wantAlarm: true},
		{name: "a second VM", vm: "web", host: "n2", vms: 2, events: 1, wantAlarm: true},
		{name: "a second correction", vm: "web", host: "n2", vms: 1, events: 2, wantAlarm: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newEnv(t)
			w.Newest.Names = map[string]string{"1-7": "web"}
			host := w.Machines[1]
			host.NodeName = "n2"
			world.Emit(w.World, world.AssignmentOmitted{Host: host, UID: "1-7"})

			event := &logv1.Event{Type: string(vocab.EventHostCorrected), Vm: c.vm, Node: c.host, Message: text.HostCorrected.With(c.vms)}
			for range c.events {
				w.decisions.checkRecord(w, "", event)
			}
			if hasAlarm := w.Failure != nil; hasAlarm != c.wantAlarm {
				t.Errorf("alarm: %t, want %t", hasAlarm, c.wantAlarm)
			}
		})
	}
}
