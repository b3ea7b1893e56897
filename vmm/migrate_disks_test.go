package vmm

import "testing"

// stoppedSourceRig returns the source of an offline move, whose guest has powered off. The cluster does not allow the Send yet.
func stoppedSourceRig(t *testing.T) *rig {
	r := runningRig(t)
	move := r.assignSource()
	move.Offline = true
	move.Send = false

	r.stopVM()
	r.endGuest(powerOff)
	return r
}

// offlineSendingRig returns the source of an offline move, whose Send is pending.
func offlineSendingRig(t *testing.T) *rig {
	r := stoppedSourceRig(t)
	r.Want.Migration.Send = true
	r.wantActions(Send)
	return r
}

func TestOfflineSourceSendsOnlyWhenClusterAllowsIt(t *testing.T) {
	r := stoppedSourceRig(t)
	r.wantNoMoreActions()
	r.wantStep(0)

	r.Want.Migration.Send = true
	r.wantActions(Send)
	r.wantStatus(pending, "Moving", "being copied")
}

func TestOfflineSourceRepeatsSendUntilHandoverIsReported(t *testing.T) {
	r := offlineSendingRig(t)
	r.finishAction(Send, "")
	r.wantActionsAfter(second, Send)

	r.finishAction(Send, "")
	r.report.HandedOver = migrationID
	r.wantNoMoreActions()
	r.wantStep(stepHandedOver)
}

func TestOfflineSourceHandsOverAgainForNextMove(t *testing.T) {
	r := offlineSendingRig(t)
	r.finishAction(Send, "")
	r.report.HandedOver = migrationID
	r.wantNoMoreActions()

	r.Want.Migration.Id = migrationID + 1
	r.wantActions(Send)
	r.wantStep(0)
}

func TestFailedSendFailsOfflineMove(t *testing.T) {
	r := offlineSendingRig(t)
	r.report.HandedOver = migrationID - 1 // the handover of an earlier move must not hide the failure
	r.finishAction(Send, "read-only file system")
	r.wantNoMoreActions()
	r.wantFailedMigration("read-only file system")
}

func TestOfflineSourceWithoutDirectoryHandsOverVolumes(t *testing.T) {
	r := builtRig(t)
	r.finishAction(Start, "")
	r.assignSource().Offline = true
	r.wantNoActionsFor(firstReportTimeout - 1)
	r.wantStep(0)
	r.wantActionsAfter(1, Send)
}

// copyingRig returns the target of an offline move, whose Build for the disks is pending.
func copyingRig(t *testing.T) *rig {
	r := newRig(t)
	r.assignTarget().Offline = true
	r.wantActions(Build)
	r.wantStatus(building, "Building", "fetching")
	r.wantStep(0)
	r.finishAction(Build, "")
	r.wantNoMoreActions()
	r.wantStep(stepListening)
	r.Want.Migration.Send = true
	r.wantActions(Build)
	return r
}

func TestOfflineTargetTakesOverDisksBeforeStart(t *testing.T) {
	r := copyingRig(t)
	r.report = Report{Instance: instanceOf(0), Liveness: Down, Arriving: true}
	r.finishAction(Build, "")
	r.wantNoMoreActions()
	r.wantStep(stepLoaded)
	r.Want.Migration.Offline = false
	r.wantStep(0)
	r.assignSource().Offline = true
	r.wantStep(0)
	r.endMigration()
	r.wantActions(TakeOver)
	r.wantStatus(pending, "TakingOver", "disks have arrived")
	r.finishAction(TakeOver, "timeout")
	r.wantActionsAfter(second, TakeOver)
	r.finishAction(TakeOver, "")
	r.report.Arriving = false
	r.wantActions(Start)
}

// Otherwise the source would keep its disks until the next start.
func TestStoppedTargetTakesOverDisksOfLiveMove(t *testing.T) {
	r := newRig(t)
	r.Want.Run = false
	r.report = Report{Instance: instanceOf(1), Liveness: Down, Arriving: true}
	r.wantActions(TakeOver)
	r.finishAction(TakeOver, "")
	r.report.Arriving = false
	r.wantNoMoreActions()
}

func TestOtherArrivingFilesAreNotCopiedDisks(t *testing.T) {
	runCases(t, changes{
		"other incarnation": func(r *rig) { r.report.Instance.Index-- },
		"removed":           func(r *rig) { r.report.Liveness = Absent },
	}, func(t *testing.T, change func(*rig)) {
		r := copyingRig(t)
		r.report = Report{Instance: instanceOf(0), Liveness: Down, Arriving: true}
		change(r)
		r.wantStep(stepListening)
	})
}

func TestOfflineTargetTriesEachBuildOnce(t *testing.T) {
	fetching := newRig(t)
	fetching.assignTarget().Offline = true
	fetching.wantActions(Build)
	for _, r := range []*rig{fetching, copyingRig(t)} {
		r.finishAction(Build, "disk full")
		r.wantNoMoreActions()
		r.wantFailedMigration("disk full")
		r.updateSpec()
		r.wantNoMoreActions()
	}
}
