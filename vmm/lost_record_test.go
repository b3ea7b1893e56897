package vmm

import (
	"testing"

	"github.com/blixard/blixard/vmm/shim"
)

// rigWithoutRecord returns a VM of which a rebooted host has only a directory.
func rigWithoutRecord(t *testing.T) *rig {
	r := newRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.report = Report{Instance: shim.Instance{UID: r.UID}, Liveness: Down}
	return r
}

func (r *rig) wantRemoval() {
	r.t.Helper()
	r.wantActions(Remove)
	r.report = Report{Instance: shim.Instance{UID: r.UID}, Liveness: Absent}
	r.finishAction(Remove, "")
}

func TestServiceWithoutRecordStartsAgain(t *testing.T) {
	r := rigWithoutRecord(t)
	r.wantRemoval()
	r.wantActions(Build)
}

func TestOneOffWithoutRecordEndsAsInterrupted(t *testing.T) {
	r := rigWithoutRecord(t)
	r.Want.Spec.OneOff = true
	r.wantNoMoreActions()
	r.wantStatus(failed, "Interrupted", "has lost its record")
	wantEqual(t, r.Observation().Finished, true)

	// The cluster has recorded the end.
	r.stopVM()
	r.wantRemoval()
	r.wantNoMoreActions()

	r.restartVM()
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Start)
}

func TestRunningOneOffWithoutRecordContinues(t *testing.T) {
	r := adoptedRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.Want.Spec.OneOff = true
	r.report.RunGeneration = 0
	r.report.SpecGeneration = 0
	r.wantActions(Build) // the running spec is unknown too
	r.finishAction(Build, "")
	r.wantNoMoreActions()

	r.endGuest(powerOff)
	r.wantNoMoreActions()
	r.wantStatus(stopped, "Exited", "powered off")

	r.restartVM()
	r.wantActions(Start)
}
