package vmm

import "testing"

func TestOfflineSourceHandsOverAfterStop(t *testing.T) {
	r := runningRig(t)
	m := r.assignSource()
	m.Offline = true
	m.Send = false
	r.stopVM()
	r.endGuest(powerOff)
	r.wantNoMoreOrders()
	r.wantStep(0)
	m.Send = true
	r.wantOrders(Send)
	r.wantStatus(pending, "Moving", "being copied")
	r.finishOrder(Send, "")
	r.wantOrdersAfter(second, Send)
	r.finishOrder(Send, "")
	r.report.HandedOver = migrationID
	r.wantNoMoreOrders()
	r.wantStep(stepHandedOver)

	m.Id++
	r.wantOrders(Send)
	r.finishOrder(Send, "read-only file system")
	r.wantNoMoreOrders()
	r.wantFailedMigration("read-only file system")
}

func TestOfflineSourceWithoutDirectoryHandsOverVolumes(t *testing.T) {
	r := builtRig(t)
	r.finishOrder(Start, "")
	r.assignSource().Offline = true
	r.wantNoOrdersFor(firstReportTimeout - 1)
	r.wantStep(0)
	r.wantOrdersAfter(1, Send)
}

// copyingRig returns the target of an offline move, whose Build for the disks is pending.
func copyingRig(t *testing.T) *rig {
	r := newRig(t)
	r.assignTarget().Offline = true
	r.wantOrders(Build)
	r.wantStatus(building, "Building", "fetching")
	r.wantStep(0)
	r.finishOrder(Build, "")
	r.wantNoMoreOrders()
	r.wantStep(stepListening)
	r.Want.Migration.Send = true
	r.wantOrders(Build)
	return r
}

func TestOfflineTargetTakesOverDisksBeforeStart(t *testing.T) {
	r := copyingRig(t)
	r.report = Report{Instance: instanceOf(0), Liveness: Down, Arriving: true}
	r.finishOrder(Build, "")
	r.wantNoMoreOrders()
	r.wantStep(stepLoaded)
	r.Want.Migration.Offline = false
	r.wantStep(0)
	r.assignSource().Offline = true
	r.wantStep(0)
	r.endMigration()
	r.wantOrders(TakeOver)
	r.wantStatus(pending, "TakingOver", "disks have arrived")
	r.finishOrder(TakeOver, "timeout")
	r.wantOrdersAfter(second, TakeOver)
	r.finishOrder(TakeOver, "")
	r.report.Arriving = false
	r.wantOrders(Start)
}

// Otherwise the source would keep its disks until the next start.
func TestStoppedTargetTakesOverDisksOfLiveMove(t *testing.T) {
	r := newRig(t)
	r.Want.Run = false
	r.report = Report{Instance: instanceOf(1), Liveness: Down, Arriving: true}
	r.wantOrders(TakeOver)
	r.finishOrder(TakeOver, "")
	r.report.Arriving = false
	r.wantNoMoreOrders()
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
	fetching.wantOrders(Build)
	for _, r := range []*rig{fetching, copyingRig(t)} {
		r.finishOrder(Build, "disk full")
		r.wantNoMoreOrders()
		r.wantFailedMigration("disk full")
		r.updateSpec()
		r.wantNoMoreOrders()
	}
}
