package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestOldVMsWaitUntilClusterSettles(t *testing.T) {
	old := webScene(t, statelessSpec())
	s := old.restored()
	until := text.OldVMsAwaitLease.With("")
	held := text.HeldUntilSettled.With(until)
	s.wantSummary("web", placedOnEmptiest("ant", s.VM("web").Placement.Incarnation.Index), "but "+held)
	wantEqual(t, s.MayNotBoot(s.NodeByName("ant"), "boot-ant", nil), held)
	wantEqual(t, len(s.Disposals(s.id("bee"), []*logv1.FoundVM{s.filesOf("web")})), 0)
	s.refuseMoves(true, immobile{nil, text.NotSettled.With(), text.WaitUntilSettled.With()})
	s.fence("ant", epochFenced)
	s.wantStatus("web", vmPending, "Unsettled", text.MayRunSinceRestore.With())
	s.wantSummary("web", text.MayRunSinceRestore.With(), until)
	revision := s.index
	s.addHost("cat")
	vm := s.addVM("new", statelessSpec())
	s.wantHost("new", "cat")
	wantEqual(t, s.Unsettled(edited(vm, fields{"Attachments": []*logv1.Attachment{{Network: "lan"}}})), true)
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.wantNode("bee", fields{"Drain.Done": false})

	op := &logv1.SettleOp{Term: s.term, WaitedNs: s.SettledAfter()}
	s.ignore(edited(op, fields{"Term": 8}))
	s.ignore(edited(op, fields{"WaitedNs": op.WaitedNs - 1, "Accounted": true}))
	wantEqual(t, s.Meta().SettlesAbout, s.wall+1)
	wantEqual(t, record.DescribeSettling(s.Meta()), text.OldVMsAwaitLease.With(", "+text.AboutTime.With(record.DescribeTime(s.wallTime()))))
	s.wantVM("web", fields{"Revision": revision})
	s.apply(op)
	s.wantEvent("ClusterSettled", "", "", text.ClusterSettled.With(7))
	s.wantHost("web", "cat")
	wantEqual(t, record.DescribeSettling(s.Meta())+s.Held(s.NodeByName("ant")), "")
	s.ignore(op)
	s.refuse(&logv1.ConfirmOldOffOp{}, codePrecondition, text.NothingToConfirm)
}

func TestConfirmationCoversExactlyTheSilentHosts(t *testing.T) {
	old := webScene(t, statelessSpec())
	old.addVM("db", statefulSpec())
	old.accept(nodeOp("new", false, true))
	s := old.restored(fields{"Node.Host": true})
	s.suspect("ant", false)
	op := &logv1.ConfirmOldOffOp{NodeIds: []uint64{s.id("bee"), s.id("new")}}
	s.refuse(&logv1.ConfirmOffOp{Name: "bee"}, codePrecondition, text.ConfirmAllMachines, "bee")
	s.refuse(&logv1.ConfirmOldOffOp{NodeIds: s.hostsByID()}, codePrecondition, text.MachineIsOn, "ant")
	s.refuse(&logv1.ConfirmOldOffOp{NodeIds: op.NodeIds[:1]}, codePrecondition, text.MachineNotListed, "new")
	confirmed := event{"OldClusterOff", "", "", text.OldMachinesOff.With(7)}
	s.accept(op)
	s.wantEvents(event{"HostOff", "", "bee", text.HostOff.With()}, confirmed)
	s.accept(op)
	s.wantEvents(confirmed)
	wantEqual(t, record.DescribeSettling(s.Meta()), text.OldVMsAwaitReports.With(""))

	on := s.fork()
	on.fence("bee", epochFenced)
	on.apply(on.bootOf("bee", "again"))
	on.wantNode("bee", fields{"Host.Off": false})
	on.refuse(op, codePrecondition, text.MachineIsOn, "bee")
	on.loseHost("new")
	wantEqual(t, on.Meta().OldOff, false)
	on.apply(&logv1.SettleOp{Term: s.term, WaitedNs: s.SettledAfter()})
	on.wantVM("web", fields{"Placement.Lease": leaseShort})

	s.apply(s.fenceOf("bee", epochOff))
	s.accept(&logv1.ConfirmOldOffOp{NodeIds: op.NodeIds[1:]})
	s.loseHost("bee")
	s.accept(nodeOp("late", false, true))
	s.loseHost("late")
	s.ignore(&logv1.SettleOp{Term: s.term})
	s.apply(&logv1.SettleOp{Term: s.term, Accounted: true})
	wantFields(t, s.Meta(), fields{"Unsettled": false, "OldOff": false, "SettlesAbout": 0})
	s.wantVM("web", fields{"Placement.Lease": leaseNone, "Placement.LeaseMs": 3_600_000, "AssignmentRevision": s.index})
}

// loosest has the largest kill time and clock drift that a cluster accepts.
var loosest = &logv1.Settings{KillMs: 60_000, DriftPpm: 200_000}

func TestRestoreWaitsForLongestLeaseThatBackupAllows(t *testing.T) {
	old := webScene(t, statelessSpec())
	old.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{LongLeaseMs: 60_000, MaxVmLeaseMs: 600_000}})
	s := old.restored()
	want := record.FenceWindow(loosest, 600_000)
	wantEqual(t, s.SettledAfter(), want)

	// Lower settings, a lost host and a second restore shorten nothing.
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{LongLeaseMs: 20_000, MaxVmLeaseMs: 10_000, DriftPpm: 1000}})
	s.fence("ant", epochFenced)
	s.loseHost("ant")
	wantEqual(t, s.SettledAfter(), want)
	wantEqual(t, s.restored().SettledAfter(), want)

	s.apply(&logv1.SettleOp{Term: s.term, WaitedNs: s.SettledAfter()})
	wantEqual(t, s.restored().SettledAfter(), record.FenceWindow(loosest, 20_000))
}

func TestHostThatIsOffInBackupNeedsConfirmation(t *testing.T) {
	old := webScene(t, statelessSpec())
	old.fence("bee", epochOff)
	s := old.restored()
	s.refuse(&logv1.ConfirmOldOffOp{NodeIds: []uint64{s.id("ant")}}, codePrecondition, text.MachineNotListed, "bee")
}

func TestRestoreWaitsForLeaseThatHostHasNotShortenedYet(t *testing.T) {
	old := webScene(t, statefulSpec())
	old.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{LongLeaseMs: 60_000, MaxVmLeaseMs: 60_000}})
	wantEqual(t, old.restored().SettledAfter(), record.FenceWindow(loosest, 3_600_000))
}

func TestOwnLeaseStaysWithinSettings(t *testing.T) {
	s := webScene(t, statelessSpec(fields{"Lease": blixardv1.Milliseconds(600_000)}))
	lower := &logv1.SetSettingsOp{Settings: &logv1.Settings{MaxVmLeaseMs: 60_000}}
	s.refuse(lower, codePrecondition, text.LeasesTooLong, "web", "1m")
	s.accept(&logv1.UpdateVMOp{Name: "web", Spec: statelessSpec(fields{"Lease": blixardv1.Milliseconds(60_000)})})
	s.accept(lower)
	tooLong := statelessSpec(fields{"Lease": blixardv1.Milliseconds(61_000)})
	s.refuse(createCmd("db", tooLong), codeInvalid, text.LeaseTooLong, "1m1s", "1m")
	s.refuse(&logv1.UpdateVMOp{Name: "web", Spec: tooLong}, codeInvalid, text.LeaseTooLong, "1m1s", "1m")
	s.refuse(&logv1.RollbackVMOp{Name: "web"}, codeInvalid, text.LeaseTooLong, "10m", "1m")
}

func TestSettlingLoosensLeasesOfHostThatStoppedResponding(t *testing.T) {
	s := webScene(t, statefulSpec()).restored()
	s.suspect("ant", false)
	s.accept(&logv1.ConfirmOldOffOp{NodeIds: []uint64{s.id("bee")}})
	s.suspect("ant", true)
	s.apply(&logv1.SettleOp{Term: s.term, Accounted: true})
	s.wantVM("web", fields{"Placement.Lease": leaseNone})
}

// Seed 821542: the machine had rebooted between the backup and the restore, and its VM ran with a longer lease since.
func TestOtherBootThanInBackupKeepsLeaseLoose(t *testing.T) {
	s := webScene(t, statefulSpec()).restored()
	s.suspect("ant", false)
	s.accept(&logv1.ConfirmOldOffOp{NodeIds: []uint64{s.id("bee")}})
	s.apply(&logv1.SettleOp{Term: s.term, Accounted: true})
	s.fence("ant", epochFencedLong)
	s.accept(s.bootOf("ant", "later"))
	s.wantVM("web", fields{"Placement.Lease": leaseNone})
}

func TestPlacedVMJoinsNoBridgeUntilClusterSettles(t *testing.T) {
	old := webScene(t, statelessSpec())
	old.request(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Cidr: "10.1.2.0/24", Bridge: "br0"}})
	s := old.restored()
	s.addHost("cat", fields{"Bridges": true})
	s.addVM("new", statelessSpec(fields{"Interfaces": []*blixardv1.Interface{networkInterface("default")}}))
	s.wantHost("new", "cat")
	join := &logv1.UpdateVMOp{Name: "new", Spec: statelessSpec(fields{"Interfaces": []*blixardv1.Interface{networkInterface("lan")}})}
	s.refuse(join, codePrecondition, text.NetworkBeforeSettled, "new")
	s.apply(&logv1.SettleOp{Term: s.term, WaitedNs: s.SettledAfter()})
	s.accept(join)
}

func TestReplaceableVMKeepsDisksOnHostThatWaitedForSettling(t *testing.T) {
	s := webScene(t, withDisks(replace, "data")).restored()
	disk := s.VM("web").Disks[0].Uid
	s.reportFound("ant", s.filesOf("web"))
	s.reportFound("bee")
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.addHost("cat")
	s.apply(&logv1.SettleOp{Term: s.term, WaitedNs: s.SettledAfter()})
	s.wantVM("web", fields{"Disks.0.Uid": disk})

	silent := s.fork()
	silent.suspect("ant", true)
	silent.wantHost("web", "cat")

	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantHost("web", "ant")
	s.wantVM("web", fields{"Disks.0.Uid": disk})
}
