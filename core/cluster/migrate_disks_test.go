package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestOfflineMoveStopsVMWhileDisksAreCopied(t *testing.T) {
	s := webScene(t, systemSpec("db.img"))
	s.addHost("cat")
	wantFields(t, s.accept(&logv1.MigrateVMOp{Name: "web", To: "cat", Offline: true}).GetVm(), fields{"Migration.Other.HasDisks": true})
	s.wantEvents(event{"VMMigrating", "web", "ant", text.VMMigratingDisks.With("cat")})
	for state := preparing; state <= handedOver; state++ {
		s.advanceTo(state)
		wantFields(t, s.assigned("ant", "web"), fields{"Run": state == preparing, "Migration.Offline": true})
		wantFields(t, s.assigned("cat", "web"), fields{"Run": false, "Migration.Send": state == handedOver, "Disks.0.Made": false})
		cancelled := s.fork()
		cancelled.accept(&logv1.CancelMigrationOp{Name: "web"})
		wantFields(t, cancelled.assigned("ant", "web"), fields{"Run": true, "RunGeneration": map[bool]int{true: 1, false: 2}[state == preparing]})
	}
	s.wantStatus("web", vmRunning, "", "")
	s.wantPlan("ant", false, planned{"web", stepMoving, "cat", text.CopyingDisks.With("ant", "cat")})
	s.observe("web", fields{"Phase": vmStopping})
	s.wantStatus("web", vmStopping, "Moving", text.Leaves.With("ant"))
	s.advanceTo(done)
	s.observe("web", fields{"Phase": vmStopping})
	s.wantStatus("web", vmStopping, "", "")
}

func TestOfflineMoveNeedsAllDataInDirectory(t *testing.T) {
	s, byHand := webScene(t, systemSpec("a.img", "b.img")), text.CreateElsewhereAndCopy.With()
	s.refuseMoves(true, []immobile{
		{fields{"Spec": systemSpec("/srv/db.img")}, text.UsesHostPath.With("/srv/db.img"), byHand},
		{fields{"Placement.Devices": []*logv1.Device{{}}}, text.DevicesStay.With("ant"), byHand},
		{fields{"Runner": nil}, text.IsBeingBuilt.With(), text.WaitForBuild.With("web")},
		{fields{"Fresh": true}, text.IsBeingBuilt.With(), text.WaitForBuild.With("web")},
		{fields{"Runner.SharesHost": true}, text.SharesStay.With("ant"), byHand},
		{fields{"Spec": systemSpec()}, text.DisksOnHost.With("ant"), byHand},
		{fields{"Disks.1.Made": false}, text.DiskNotReady.With("b.img"), text.WaitUntilRunning.With()},
		{fields{"Disks.0.Missing": "lost"}, text.DiskNotReady.With("a.img"), text.WaitUntilRunning.With()},
	}...)
}

func TestOfflineMoveNeedsRoomForWholePlacement(t *testing.T) {
	s := webScene(t, flakeWithPorts(3, 600, 40, 8080, 8081))
	s.accept(updateCmd("web", flakeWithPorts(1, 400, 40, 8080)))
	s.observe("web", fields{"SpecGeneration": 1})
	s.addVM("db", flakeWithPorts(3, 300, 70, 8080, 8081))
	s.changeFacts("bee", fields{"Capacity": &logv1.Resources{Vcpus: 1, MemoryMib: 899, DiskMib: 75}})
	why := strings.Join([]string{
		text.HostPortTaken.With("8080/tcp", "db"), text.HostPortTaken.With("8081/tcp", "db"),
		text.HostCPUs.With(1, 3, ""), text.HostMemory.With(599, 600, ""), text.HostDisk.With(5, s.VM("web").Placement.DiskMib, ""),
	}, ", ")
	s.refuse(&logv1.MigrateVMOp{Name: "web", To: "bee", Offline: true}, codePrecondition, text.HostUnfitForMove, "bee", "web", why, text.FreeResources.With("web"))
	s.addHost("cat")
	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
}
