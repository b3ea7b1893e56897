package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const killTime = 6 * second

func (r *rig) abandonVM() {
	r.Want = &logv1.Assignment{Uid: r.UID, Incarnation: r.Want.Incarnation, Remove: true, Abandon: true}
}

func (r *rig) wantAcknowledged(want bool) {
	r.t.Helper()
	if got := r.Observation().Removed; got != want {
		r.t.Fatalf("the removal is acknowledged: %t, want %t", got, want)
	}
}

// abandonedRig returns a VM whose Abandon has just succeeded. Its processes hang, so they are still reported.
func abandonedRig(t *testing.T) *rig {
	r := runningRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.finishAction(Abandon, "")
	return r
}

func TestRemovalIsAcknowledgedOneKillTimeAfterAbandonSucceeds(t *testing.T) {
	r := runningRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.wantNoMoreActions()
	r.wantAcknowledged(false)

	r.finishAction(Abandon, "")
	r.wantNoActionsFor(killTime - 1)
	r.wantAcknowledged(false)
	r.wantNoActionsFor(1)
	r.wantAcknowledged(true)
}

func TestWorkThatAnAbandonEndsIsNoFailure(t *testing.T) {
	runCases(t, map[string]Verb{"a build": Build, "a start": Start}, func(t *testing.T, pending Verb) {
		r := newRig(t)
		r.wantActions(Build)
		if pending == Start {
			r.finishAction(Build, "")
			r.wantActions(Start)
		}

		r.abandonVM()
		r.wantActions(Abandon)
		r.finishAction(pending, "cancelled")
		r.wantFailures(0)
	})
}

// The executor stores the attempt before it notices the Abandon, so the end of the Start also arrives as an exit.
func TestExitOfAnAbandonedStartIsNoFailure(t *testing.T) {
	exits := map[string]*Exit{
		"the start is refused":            {Code: 1, Reason: vocab.StartFailed, Message: "the VM has left"},
		"the new process is killed first": {Code: codeSIGKILL, Reason: vocab.Exited, Message: "the VM was killed"},
	}
	runCases(t, exits, func(t *testing.T, exit *Exit) {
		r := newRig(t)
		r.wantActions(Build)
		r.finishAction(Build, "")
		start := r.wantActions(Start)
		r.abandonVM()
		r.wantActions(Abandon)

		r.report = Report{Instance: start.Instance, Liveness: Down, Exit: exit}
		r.finishAction(Start, exit.Message)
		r.wantActions()
		r.wantFailures(0)
	})
}

// An Abandon bypasses the VM's queue, so it misses a Build that has not begun.
func TestBuildOfAnAbandonedVMIsCancelled(t *testing.T) {
	r := newRig(t)
	r.wantActions(Build)
	r.abandonVM()
	r.wantActions(Abandon)
	r.finishAction(Abandon, "")
	r.wantActions(Kill)
}

func TestFilesOfAbandonedVMAreRemovedOnlyAfterItsProcessesEnd(t *testing.T) {
	r := abandonedRig(t)
	r.wantNoMoreActions()

	r.endGuest(nil)
	r.wantActions(Remove)
}

func TestExitOfAbandonedVMIsNotAFailure(t *testing.T) {
	r := abandonedRig(t)
	r.wantNoActionsFor(killTime)

	r.endGuest(nil)
	r.wantActions(Remove)
	wantValue(t, "the last failure", r.Observation().LastFailure, nil)
}

func TestFailedAbandonReleasesNothing(t *testing.T) {
	r := runningRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.finishAction(Abandon, "the process is stuck")
	r.wantNoActionsFor(killRetry - 1)

	r.now += killTime
	r.wantActions(Abandon)
	r.wantAcknowledged(false)
}

func TestAbandonOvertakesHungStart(t *testing.T) {
	r := builtRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.finishAction(Abandon, "")
	r.wantNoActionsFor(killTime)
	r.wantAcknowledged(true)
}

func TestAbandonCoversOnlyItsIncarnation(t *testing.T) {
	r := runningRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.finishAction(Abandon, "")
	r.wantNoActionsFor(killTime)

	r.replaceVM()
	r.wantActions(Abandon)
	r.wantAcknowledged(false)
}

// fullDiskRig returns a VM that is paused for a full disk, with the volumes "plain" and "replicated".
func fullDiskRig(t *testing.T) *rig {
	r := runningRig(t)
	r.Want.Volumes = []*logv1.VolumeConfig{
		{Volume: &logv1.DesiredVolume{Uid: "plain"}},
		{Volume: &logv1.DesiredVolume{Uid: "replicated", Replication: &logv1.DesiredReplication{Writer: true}}},
	}

	r.report.Paused = true
	r.report.DiskFull = true
	r.wantActions()
	return r
}

func TestOnlyReplicatedVolumesAreListedAsFull(t *testing.T) {
	r := fullDiskRig(t)
	wantValue(t, "the full volumes", r.FullVolumes(), []string{"replicated"})
}

// Otherwise the cluster could place the VM on the same disk again.
func TestAbandonedVMKeepsItsListOfFullVolumes(t *testing.T) {
	r := fullDiskRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.endGuest(nil)
	r.wantActions()
	wantValue(t, "the full volumes", r.FullVolumes(), []string{"replicated"})
}
