package cluster

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestBootStartsNextEpochAfterFence(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.runVM("old", statefulSpec(onlyOn("ant")))
	s.accept(&logv1.DeleteVMOp{Name: "old"})
	s.apply(edited(s.reportOf("ant"), fields{"Volumes.Sequence": 5}))
	boot := s.bootOf("ant", "again", "dmi:ant", "mac:1")
	s.ignore(boot)
	s.fence("ant", epochFenced)
	s.addVM("new", statelessSpec(onlyOn("ant")))
	for _, wrong := range []fields{{"NodeId": FirstID}, {"NodeId": 99}, {"Epoch": 1}, {"Epoch": 3}, {"BootId": ""}} {
		s.ignore(edited(boot, wrong))
	}
	for _, before := range []func(*scene){
		func(s *scene) { s.suspect("ant", true) },
		func(s *scene) { s.apply(s.bootOf("ant", "clone", "dmi:other")) },
	} {
		s := s.fork()
		before(s)
		s.accept(&logv1.ConfirmOffOp{Name: "ant"})
		s.apply(boot)
		wantFields(t, s.node("ant").Host, fields{
			"BootId": "again", "Epoch": 3, "EpochState": epochActive, "Facts": boot.Facts, "LivenessRevision": s.index, "Revision": s.index,
			"Suspect": false, "Off": false, "SilentSince": nil, "Sequence": 0, "VolumeSequence": 0, "RefusedBoot": "", "RefusedMachineIds": nil,
		})
		wantEqual(t, member.HasEvent(s.NodeByName("ant"), vocab.EventHostRefused, "clone"), false) // a later refusal must be recorded again
		s.wantEvent("HostEpoch", "", "ant", text.HostEpoch.With(3, "again"))
		s.wantStatus("web", vmPending, "HostReturned", text.NewEpochUnreported.With())
		s.wantVM("old", fields{"Status.Phase": vmDeleting, "Placement.Epoch": 3, "AssignmentRevision": s.index})
		s.wantHost("new", "ant")
	}
	s.loseHost("ant")
	s.ignore(boot)
}

func TestOnlyRebootTightensLeaseWithoutReport(t *testing.T) {
	for boot, lease := range map[string]logv1.LeaseClass{"boot-ant": leaseLong, "again": leaseShort} {
		s := webScene(t, statelessSpec(fields{"OnHostLoss": wait}))
		s.accept(updateCmd("web", statelessSpec(fields{"OnHostLoss": replace})))
		s.fence("ant", epochFenced, epochFencedLong)
		facts := s.NodeByName("ant").Host.Facts
		s.apply(edited(s.bootOf("ant", boot), fields{"Facts": nil}))
		s.wantNode("ant", fields{"Host.Facts": facts, "Host.Epoch": 3})
		s.wantVM("web", fields{"Placement.Lease": lease, "Placement.LeaseMs": s.leaseMs(s.VM("web"), s.node("ant"), lease)})
	}
}

func TestBootWithoutHeldForksLoosensLeases(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", systemSpec())
	s.addHost("bee")
	s.fence("ant", epochFenced)
	s.apply(edited(s.bootOf("ant", "boot-ant"), fields{"Facts.HoldsForks": false}))
	s.wantVM("web", fields{"Placement.TargetLease": leaseLong})
}

func TestRefusalIsShownUntilHostIsSuspect(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.apply(&logv1.RecordDuplicateNodeOp{NodeId: s.id("ant"), Epoch: 2, BootId: "twin"})
	s.suspect("ant", true)
	s.fence("ant", epochFenced)
	s.accept(&logv1.ConfirmOffOp{Name: "ant"})
	boot := s.bootOf("ant", "twin", "dmi:other")
	since := s.since("ant")
	why := s.MayNotBoot(s.NodeByName("ant"), "twin", boot.Facts.MachineIds)
	for range 2 {
		s.apply(boot)
		s.wantEvents(event{"HostRefused", "", "ant", text.HostRefused.With("twin", why)})
		s.wantNode("ant", fields{"Host.Epoch": 2, "Host.Suspect": false, "Host.Off": true, "Host.RefusedBoot": "twin", "Host.LivenessRevision": s.index})
		wantEqual(t, s.Unready(s.NodeByName("ant")), "the node responds, but gets no lease: "+why)
		s.wantSummary("web", "the host ant responds, but gets no lease: "+why)
		s.ignore(boot)
		s.suspect("ant", true)
		s.wantNode("ant", fields{"Host.RefusedMachineIds": nil, "Host.RefusedBoots": []string{"HostCloned twin"}})
		wantEqual(t, s.Unready(s.NodeByName("ant")), fmt.Sprintf("the node has not responded%s; if its machine is off, "+
			"'blixard node confirm-off ant' lets its VMs start elsewhere at once", since))
	}
}

func TestNewestClonesAreRemembered(t *testing.T) {
	s := newScene(t, "ant")
	op := &logv1.RecordDuplicateNodeOp{NodeId: s.id("ant"), Epoch: 2, BootId: "twin"}
	for _, wrong := range []fields{{"NodeId": FirstID}, {"Epoch": 1}, {"BootId": "boot-ant"}} {
		s.ignore(edited(op, wrong))
	}
	var all []string
	for i := range record.CurrentLimits().RefusedBoots + 2 {
		boot := fmt.Sprint("twin", i)
		all = append(all, "HostCloned "+boot)
		s.apply(edited(op, fields{"BootId": boot}))
		s.wantEvents(event{"HostCloned", "", "ant", text.HostRefused.With(boot, text.TwoMachines.With("boot-ant"))})
		s.wantNode("ant", fields{"Host.RefusedBoot": "", "Host.RefusedBoots": all[max(0, len(all)-record.CurrentLimits().RefusedBoots):]})
	}
}

func TestUnreadyGivesMostSevereReason(t *testing.T) {
	s := newScene(t, "ant")
	n := s.NodeByName("ant")
	for _, c := range []struct {
		more fields
		want string
	}{
		{nil, ""},
		{fields{"Host.Facts.DiskShortage": &logv1.DiskShortage{FreeMib: 5, NeededMib: 900}}, "the disk of the node is nearly full; new VMs are placed here when 900 MiB are free; " +
			"'blixard disk list --orphaned' and 'blixard disk list --trash' show what can be deleted"},
		{fields{"Cordoned": true}, "the node is cordoned until 'blixard node uncordon ant'"},
		{fields{"Drain.Parallel": 2}, "the node is drained until 'blixard node uncordon ant'"},
		{fields{"Host.Suspect": true}, "the node has not responded lately; it keeps its VMs until one of them can start elsewhere; " +
			"if its machine is off, 'blixard node confirm-off ant' releases them at once"},
		{fields{"Host.Epoch": 0}, "the node has not responded since it joined"},
		{fields{"Lost": true}, "the node was removed as lost, and its VMs may still run on the machine; " +
			"if the machine is off, run 'blixard node confirm-off ant'"},
		{fields{"Host": nil}, ""},
	} {
		n = edited(n, c.more)
		wantEqual(t, s.Unready(n), c.want)
	}
}

func TestLapseAfterFenceMakesNoHostSuspect(t *testing.T) {
	s := newScene(t, "ant")
	s.fence("ant", logv1.EpochState_EPOCH_STATE_FENCED)
	s.ignore(&logv1.SuspectOp{NodeId: s.id("ant"), Epoch: 2, Suspect: true, Lapsed: true})
}

func TestSuspectHostGetsNoVMUntilItResponds(t *testing.T) {
	s := newScene(t, "ant")
	op := &logv1.SuspectOp{NodeId: s.id("ant"), Epoch: 2, Suspect: true}
	for _, wrong := range []fields{{"NodeId": FirstID}, {"Epoch": 1}, {"Suspect": false}} {
		s.ignore(edited(op, wrong))
	}
	s.apply(op)
	s.wantEvents(event{"HostSuspect", "", "ant", text.HostSuspect.With()})
	s.wantNode("ant", fields{"Host.LivenessRevision": s.index, "Host.SilentSince": timestamppb.New(time.Unix(0, s.wall-3*3e9))})
	s.ignore(op)
	s.addVM("web", statelessSpec())
	s.wantStatus("web", vmPending, "NoHostFits", text.NoSuitableHost.With("web"))
	s.suspect("ant", false)
	s.wantEvents(event{"HostResponding", "", "ant", text.HostResponds.With()}, event{"VMPlaced", "web", "ant", text.VMPlaced.With("ant")})
	s.wantNode("ant", fields{"Host.Suspect": false, "Host.SilentSince": nil})
}

func TestCordonedHostGetsNoVM(t *testing.T) {
	s := newScene(t, "ant")
	s.refuse(&logv1.CordonOp{Name: "cat"}, codeNotFound, text.NodeNotFound, "cat")
	cordon := &logv1.CordonOp{Name: "ant", Cordoned: true}
	s.accept(cordon)
	s.wantEvents(event{"NodeCordoned", "", "ant", text.NodeCordoned.With()})
	wantProto(t, s.ignore(cordon).GetNode(), s.NodeByName("ant"))
	s.addVM("web", statelessSpec())
	s.accept(&logv1.CordonOp{Name: "ant"})
	s.wantEvents(event{"NodeUncordoned", "", "ant", text.NodeUncordoned.With()}, event{"VMPlaced", "web", "ant", text.VMPlaced.With("ant")})
	s.accept(&logv1.DrainOp{Name: "ant"})
	wantEqual(t, s.accept(cordon).GetNode().GetDrain() != nil, true) // only an uncordon ends a drain
}
