package cluster

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestOperationUnderWayExcludesRequests(t *testing.T) {
	requests := map[string]proto.Message{
		"stop":     &logv1.PowerOp{Name: "web"},
		"delete":   &logv1.DeleteVMOp{Name: "web"},
		"restart":  &logv1.PowerOp{Name: "web", Run: true, Restart: true},
		"pause":    pauseCmd("web", true),
		"update":   updateCmd("web", imageSpec(defaultInterface())),
		"move":     &logv1.MigrateVMOp{Name: "web"},
		"snapshot": &logv1.CreateSnapshotOp{Name: "next", Vm: "web"},
	}

	type steps = []proto.Message
	for name, c := range map[string]struct {
		begin    steps
		refusal  *text.Template
		excluded string
	}{
		"deletion":       {steps{requests["delete"]}, text.VMDeleting, "restart pause update move snapshot"},
		"revert":         {steps{&logv1.RestoreSnapshotOp{Name: "old"}}, text.VMRestoring, "update move snapshot"},
		"snapshot":       {steps{&logv1.CreateSnapshotOp{Name: "new", Vm: "web"}}, text.VMSnapshotting, "move"},
		"live move":      {steps{requests["move"]}, text.VMMoving, "pause update move snapshot"},
		"cancelled move": {steps{requests["move"], &logv1.CancelMigrationOp{Name: "web"}}, text.VMMoveIsEnding, "move snapshot"},
		"offline move":   {steps{&logv1.MigrateVMOp{Name: "web", Offline: true}}, text.VMLeaving, "move snapshot"},
	} {
		for verb, request := range requests {
			t.Run(verb+" during a "+name, func(t *testing.T) {
				s := equippedScene(t)
				s.runVM("web", imageSpec())
				s.takeSnapshot("old", "web")
				for _, step := range c.begin {
					s.accept(clone(step))
				}

				if slices.Contains(strings.Fields(c.excluded), verb) {
					s.refuse(clone(request), codePrecondition, c.refusal, "web")
				} else {
					s.accept(clone(request))
				}
			})
		}
	}
}
