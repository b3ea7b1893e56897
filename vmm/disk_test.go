package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestForeignInstanceIsKilledAndRemovedWithPermission(t *testing.T) {
	runCases(t, changes{
		"unassigned":       (*rig).unassignVM,
		"other index":      (*rig).replaceVM,
		"other generation": func(r *rig) { r.Want.Incarnation.Generation++ },
		"continues other":  func(r *rig) { r.replaceVM(); r.Want.Continues = &logv1.Incarnation{Generation: 3, Index: 40} },
		"other is deleted": func(r *rig) { r.replaceVM(); r.deleteVM() },
	}, func(t *testing.T, change func(*rig)) {
		r := runningRig(t)
		permission := &logv1.Disposal{Incarnation: r.Found().Incarnation, Disks: []string{"d1"}}
		r.Dispose(permission) // the files are still claimed
		change(r)
		r.wantOrders(Kill)
		r.wantStatus(stopping, "NotAssigned", "not assigned")
		wantEqual(t, []bool{r.Unclaimed(), r.ShouldAskDisposal()}, []bool{true, false})
		r.endGuest(nil)
		r.wantOrders()
		r.wantFailures(0)
		wantEqual(t, []bool{r.ShouldAskDisposal(), r.ShouldAskDisposal(), r.ShouldAskDisposal()}, []bool{true, false, false})
		r.Dispose(&logv1.Disposal{Incarnation: &logv1.Incarnation{Generation: 3, Index: 40}, All: true})
		r.wantNoMoreOrders()
		r.Dispose(permission)
		r.Observe(r.now, r.report)
		wantEqual(t, r.wantOrders(Remove).Disposal, permission)
		r.Observe(r.now, Report{})
		wantEqual(t, r.Unclaimed(), false)
	})
}

func TestDisposalDoesNotApplyToLaterFiles(t *testing.T) {
	runCases(t, changes{
		"other index":      func(r *rig) { r.report.Instance.Index++ },
		"other generation": func(r *rig) { r.report.Instance.Generation++ },
		"absent meanwhile": func(r *rig) { r.Observe(r.now, Report{Instance: r.report.Instance}) },
	}, func(t *testing.T, change func(*rig)) {
		r := adoptedRig(t)
		r.unassignVM()
		r.endGuest(nil)
		r.wantOrders()
		r.Dispose(&logv1.Disposal{Incarnation: r.Found().Incarnation, All: true})
		wantEqual(t, r.ShouldAskDisposal(), false)
		change(r)
		r.wantNoMoreOrders()
		wantEqual(t, r.ShouldAskDisposal(), true)
	})
}

func TestContinuedIncarnationIsKilledButKeepsFiles(t *testing.T) {
	r := runningRig(t)
	r.Want.Continues = r.Want.Incarnation
	r.replaceVM()
	r.wantOrders(Kill)
	r.endGuest(nil)
	r.wantOrders(Build)
	wantEqual(t, r.ShouldAskDisposal(), false)
}

func TestFilesWithoutIncarnationAreUnclaimed(t *testing.T) {
	for _, want := range []*logv1.Assignment{nil, newRig(t).Want} {
		r := adoptedRig(t)
		r.Want, r.report.Instance.Generation, r.report.Instance.Index = want, 0, 0
		r.wantOrders(Kill)
		r.endGuest(nil)
		r.wantNoMoreOrders()
		wantEqual(t, r.Unclaimed(), true)
	}
}

func TestFoundDescribesFiles(t *testing.T) {
	r := newRig(t)
	r.Observe(r.now, Report{Instance: instanceOf(4), Liveness: Down, Arriving: true, HandedOver: 61, Disks: []string{"d1"}, NeverRun: true})
	wantEqual(t, r.Found(), &logv1.FoundVM{Uid: "2-17", Incarnation: r.Want.Incarnation, Arriving: true, HandedOver: 61, Disks: []string{"d1"}, NeverRun: true})
}

func TestDiskThatWasSeenIsNeverCreatedAgain(t *testing.T) {
	r := runningRig(t)
	r.Want.Disks = []*logv1.DiskOrder{{Uid: "lost"}, {Uid: "seen"}, {Uid: "new"}, {Uid: "made", Made: true}}
	r.report.Disks = []string{"lost"}
	r.wantOrders()
	r.report.Disks = []string{"seen"}
	r.endGuest(crash)
	for i, d := range r.wantBackoff(1, Start).Assignment.Disks {
		wantEqual(t, d.Made, d.Uid != "new")
		wantEqual(t, r.Want.Disks[i].Made, d.Uid == "made")
	}
}

func TestUnreportedIncarnationIsContinued(t *testing.T) {
	unreported := func() *rig {
		r := runningRig(t)
		r.endGuest(nil)
		r.replaceVM()
		r.report.Disks, r.Want.Disks = []string{"1-1/data"}, []*logv1.DiskOrder{{Name: "data", Uid: "1-1/data", Made: true}}
		r.Want.Continues, r.report.Exit = &logv1.Incarnation{Generation: 3, Index: 1}, &Exit{Reason: "Lapsed"}
		return r
	}
	r := unreported()
	r.deliverReport()
	wantEqual(t, r.Unclaimed(), false)
	wantEqual(t, r.newAction(Context{NextID: func() uint64 { return 1 }}, Start).Assignment.Continues.Index, r.report.Instance.Index)
	r.Want.Disks, r.Want.Volumes = nil, []*logv1.VolumeConfig{{From: r.Want.Disks[0]}}
	wantEqual(t, r.Unclaimed(), false)
	for name, change := range map[string]func(*rig){
		"older files":     func(r *rig) { r.Want.Continues.Index = r.report.Instance.Index + 1 },
		"other disks":     func(r *rig) { r.report.Disks = []string{"1-9/data"} },
		"half received":   func(r *rig) { r.report.Arriving = true },
		"handed over":     func(r *rig) { r.report.HandedOver = 5 },
		"nothing ordered": func(r *rig) { r.Want.Continues = nil },
	} {
		r := unreported()
		change(r)
		if r.deliverReport(); !r.Unclaimed() {
			t.Errorf("%s: the files are continued", name)
		}
	}
}
