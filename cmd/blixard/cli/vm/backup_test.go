package vm

import (
	"errors"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestPausedWriterOfVolumeIsLikePowerFailure(t *testing.T) {
	for phase, want := range map[blixardv1.VMPhase]bool{blixardv1.VMPhase_VM_PHASE_PAUSED: true, blixardv1.VMPhase_VM_PHASE_STOPPED: false} {
		moment, err := checkWriter("db", "data", &blixardv1.VM{Name: "other", Status: &blixardv1.VMStatus{Phase: phase}})
		if err != nil || strings.Contains(moment.GetReason(), "other") != want {
			t.Errorf("%s: got %v, %v", phase, moment, err)
		}
	}
}

func TestRestoreDoesNotAdviseAnotherPort(t *testing.T) {
	for cause, want := range map[*text.Template]string{
		text.PortIsPublished: "stop that VM: 'blixard stop db'; after the restore",
		text.PortIsAllowed:   "ask an admin for 'blixard network allow db 80 --remove'; after the restore",
		text.PortOfNode:      "change the port of the original VM",
	} {
		refusal := connect.NewError(connect.CodeFailedPrecondition, errors.New("taken"))
		detail, _ := connect.NewErrorDetail(&blixardv1.Error{
			Field: "spec.interfaces[0].ports[0]", Message: "taken", MessageKey: cause.Name, MessageArgs: []string{"80", "db"},
		})
		refusal.AddDetail(detail)
		f := failure.AsFailure(explainRefusedRestore("db2", (&restoreCmd{}).adviseNoMemory(refusal)))
		if f.What != "can't restore db2: taken" || !strings.HasPrefix(f.Next, want) {
			t.Errorf("got %+v, want %s", f, want)
		}
	}
}
