package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestConfirmOffNeedsUnresponsiveHost(t *testing.T) {
	s := newScene(t, "ant")
	s.accept(nodeOp("new", false, true))
	op := &logv1.ConfirmOffOp{Name: "ant", Epoch: 2}
	s.refuse(&logv1.ConfirmOffOp{Name: "cat"}, codeNotFound, text.NodeNotFound, "cat")
	s.refuse(&logv1.ConfirmOffOp{Name: "new"}, codePrecondition, text.NeverRanVMs, "new")
	s.refuse(op, codePrecondition, text.StillResponds, "ant", 13) // more than four renewals
	s.refuse(&logv1.RemoveNodeOp{Name: "ant", Lost: true}, codePrecondition, text.StillResponds, "ant", 13)
	s.suspect("ant", true)
	s.refuse(&logv1.ConfirmOffOp{Name: "ant", Epoch: 1}, codePrecondition, text.HostReturned, "ant")
	wantFields(t, s.accept(op).GetNode(), fields{"Host.Off": true})
	s.wantEvents(event{"HostOff", "", "ant", text.HostOff.With()})
	wantProto(t, s.ignore(op).GetNode(), s.NodeByName("ant"))
	s.suspect("ant", false)
	s.wantEvent("HostNotOff", "", "ant", text.HostNotOff.With())
	s.ignore(s.fenceOf("ant", epochOff))
	s.fence("ant", epochOff)
	wantAccepted(t, s.ignore(op))
}

func TestLostNodeRemainsUntilItsLastVMIsFenced(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.runVM("cache", statelessSpec())
	s.runVM("old", statefulSpec())
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: false})
	s.accept(&logv1.DeleteVMOp{Name: "old"})
	s.accept(&logv1.PauseOp{Name: "web", Paused: true})
	s.loseHost("ant")
	s.wantEvents(event{"NodeLost", "", "ant", text.NodeLost.With()})
	s.wantNode("ant-lost", fields{"Lost": true, "Cordoned": true, "Host.Instances": 3})
	gone := text.GoneWithHost.With("ant-lost")

	s.fence("ant-lost", epochFenced)
	s.wantEvent("VMReleased", "cache", "ant-lost", gone)
	s.wantHost("web", "ant-lost")
	s.suspect("ant-lost", false)
	s.refuse(&logv1.ConfirmOffOp{Name: "ant-lost"}, codePrecondition, text.StillResponds, "ant-lost", 13)

	s.fence("ant-lost", epochFencedLong)
	s.wantEvent("VMReleased", "old", "ant-lost", gone)
	s.wantStatus("web", vmStopped, "Released", gone+", "+text.DataLostToo.With("web"))
	s.wantVM("web", fields{"Run": false, "Paused": false})
	wantFields(t, s.diskOf("web", "logs"), fields{"Status.Message": text.HostLostPermanently.With("ant-lost")})
	s.wantVM("cache", fields{"Placement.Node": "bee", "Placement.Lease": leaseNone})
	wantEqual(t, s.NodeByName("ant-lost"), nil)
}

func TestRemovalConfirmsOffOnlyForUnresponsiveMachine(t *testing.T) {
	base := webScene(t, statefulSpec())
	base.fence("ant", epochFenced)
	for _, c := range []struct {
		node fields
		off  int
	}{{nil, 1}, {fields{"Host.Epoch": 0}, 0}, {fields{"Host.RefusedBoot": "twin"}, 0}, {fields{"Host.EpochState": epochOff}, 0}} {
		s := base.fork()
		s.editNode("ant", c.node)
		s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true, Off: true})
		wantEqual(t, s.eventsOf("HostOff"), c.off)
	}
}

func TestFreeNameIsValidAndUnused(t *testing.T) {
	long := strings.Repeat("x", vmspec.MaxName-6)
	s := newScene(t, "ant", "ant-lost", "ant-lost-2")
	wantEqual(t, s.freeName("ant", ""), "ant-2")
	for name, want := range map[string]string{
		"bee": "bee-lost", "ant": "ant-lost-3", long + "y": long + "y-lost", long + "yz": long + "y-lost", long + "-z": long + "-lost",
	} {
		wantEqual(t, s.freeName(name, "-lost"), want)
	}
}

func TestExplainNamesWhatEndsWaitForHost(t *testing.T) {
	base := webScene(t, statelessSpec())
	base.editNode("ant", fields{"Host.Suspect": true, "Host.SilentSince.Seconds": 3600, "Host.LivenessRevision": base.index})
	silent := text.HostSilent.With("ant", base.since("ant"))
	confirm := "; if its machine is off, 'blixard node confirm-off ant' ends the wait"
	lost := silent + ", and was removed as lost"
	kept := clauses(silent, "the VM's disks are on ant, so no other host starts it")
	until := func(why, clock string) string { // the windows are 23.8 s and 4405.5 s
		return clauses(why, "the VM may still run there until its lease has certainly expired") + ", " + text.AboutTime.With("1970-01-01 "+clock+" UTC")
	}
	for _, c := range []struct {
		node  fields
		how   blixardv1.OnHostLoss
		lease logv1.LeaseClass
		want  string
	}{
		{nil, replace, leaseShort, until(silent, "01:00:24") + ", and starts on another host then" + confirm},
		{nil, replace, leaseLong, silent + "; the VM may still run there until the long lease has expired" + confirm},
		{nil, replace, leaseNone, silent + "; the VM may still run there, and no lease ends it" + confirm},
		{nil, wait, leaseLong, kept + ", and it may still run on ant"},
		{fields{"Host.EpochState": epochFencedLong}, wait, leaseLong, kept},
		{fields{"Host.EpochState": epochFencedLong}, wait, leaseNone, kept + ", and it may still run on ant"},
		{fields{"Host.EpochState": epochOff}, wait, leaseNone, kept},
		{fields{"Host.Off": true}, wait, leaseLong, silent + "; an operator has confirmed that its machine is off, which takes effect in a few seconds"},
		{fields{"Lost": true}, wait, leaseLong, until(lost, "02:13:26") + ", and stays stopped then" + confirm},
		{fields{"Host.SilentSince": nil}, replace, leaseShort, clauses(text.HostSilent.With("ant", " lately"), "the VM may still run there until its lease has certainly expired") + ", and starts on another host then" + confirm},
	} {
		s := base.fork()
		s.editNode("ant", c.node)
		s.editVM("web", fields{"Spec.OnHostLoss": c.how, "Placement.Lease": c.lease, "Placement.TargetLease": leaseShort, "Status.BootedMemoryMib": 200})
		s.wantSummary("web", c.want)
	}
}

func TestOnlyLostNodeIsRemovedAsOff(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.refuse(&logv1.RemoveNodeOp{Name: "ant", Off: true}, codeInvalid, text.OffNeedsLost, "ant")
}

func TestRespondingHostIsEvictedButNotConfirmedOff(t *testing.T) {
	s := webScene(t, statelessSpec())
	op := &logv1.RemoveNodeOp{Name: "ant", Lost: true, Evict: true}
	s.refuse(edited(op, fields{"Off": true}), codePrecondition, text.StillResponds, "ant", 13)
	s.accept(op)
	s.wantHost("web", "ant-lost")
}

func TestVMThatBeginsToWaitOnLostHostStartsOnlyWithNewDisks(t *testing.T) {
	s := webScene(t, statefulSpec(fields{"OnHostLoss": replace}))
	s.loseHost("ant")
	s.accept(updateCmd("web", statefulSpec(fields{"OnHostLoss": wait})))
	s.fence("ant-lost", epochFenced, epochFencedLong)
	s.wantVM("web", fields{"Run": false, "Placement": nil})
	s.refuseWith(startOp("web"), "can't start without")
	s.accept(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"data", "logs"}})
	s.wantHost("web", "bee")
}

// Seed 120067 of the profile copies: a program survived its shim, its host was evicted, and it ran twice.
func TestNoLeaseReleasesVMThatMayOutliveItsShim(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", systemSpec())
	s.addHost("bee")
	s.fence("ant", epochFenced)
	s.apply(edited(s.bootOf("ant", "boot-ant"), fields{"Facts.HoldsForks": false}))
	s.loseHost("ant")
	s.fence("ant-lost", epochFenced)
	s.fence("ant-lost", epochFencedLong)
	s.wantHost("web", "ant-lost")

	s.suspect("ant-lost", true)
	s.accept(&logv1.ConfirmOffOp{Name: "ant-lost"})
	s.fence("ant-lost", logv1.EpochState_EPOCH_STATE_OFF)
	wantEqual(t, s.NodeByName("ant-lost"), nil)
}
