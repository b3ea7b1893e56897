package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestOfflineMoveStopsVMWhileDisksAreCopied(t *testing.T) {
	s := webScene(t, systemSpec("db.img"))
	s.addHost("cat")
	wantFields(t, s.accept(&logv1.MigrateVMOp{Name: "web", To: "cat", Offline: true}).GetVm(), fields{"Migration.Other.HasDisks": true})
	s.wantEvents(event{"VMMigrating", "web", "ant", text.VMMigratingDisks.With("cat")})
	for state := preparing; state <= handedOver; state++ {
		s.advanceTo(state)
		wantFields(t, s.assigned("ant", "web"), fields{"Run": state == preparing, "Migration.Offline": true})
		wantFields(t, s.assigned("cat", "web"), fields{"Run": false, "Migration.Send": state == handedOver, "Volumes.0.Volume.Arriving": true})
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

func TestOfflineMoveRefusals(t *testing.T) {
	s := webScene(t, systemSpec("a.img"))
	s.refuseMoves(true, []immobile{
		{fields{"Placement.Devices": []*logv1.Device{{}}}, text.DevicesStay.With("ant"), text.CreateElsewhereAndCopy.With()},
		{fields{"Runner": nil}, text.IsBeingBuilt.With(), text.WaitForBuild.With("web")},
		{fields{"Fresh": true}, text.IsBeingBuilt.With(), text.WaitForBuild.With("web")},
	}...)

	s.accept(updateCmd("web", systemSpec("a.img", "b.img")))
	s.observeWithout("web", []string{"b.img"})
	s.refuseMoves(true, immobile{nil, text.DiskNotReady.With("b.img"), text.RestartFirst.With("web")})

	s.loseFiles("web", "a.img")
	s.refuseMoves(true, immobile{nil, text.DiskNotReady.With("a.img"), text.DiskChoices.With("web", "a.img")})
}

func TestOfflineMoveTakesEachKindOfVolume(t *testing.T) {
	for name, spec := range map[string]*blixardv1.VMSpec{
		"disk":             withDisks(open, "data"),
		"replaceable disk": withDisks(replace, "data"),
		"directory":        createOp("web", 64, open).GetCreateVm().Spec,
		"named volume":     specWithVolumes("data"),
		"read-only volume": specWithVolumes("data:ro"),
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t, "ant", "bee")
			s.accept(volumeOp("data", 10, ""))
			uid := s.runVM("web", spec).Volumes[0].Uid
			s.reportInventory("ant", 9)

			s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
			s.advanceTo(done)
			s.wantVM("web", fields{"Placement.Node": "bee", "Volumes.0.Uid": uid})
			wantFields(t, s.VolumeByUID(uid), fields{"Node": "bee"})
		})
	}
}

func TestStoppedVMMovesAndStaysStopped(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.accept(volumeOp("data", 10, ""))
	s.runVM("web", specWithVolumes("data"))
	s.reportInventory("ant", 1)
	s.accept(&logv1.PowerOp{Name: "web"})
	s.refuseMoves(false, immobile{nil, text.IsStopped.With(), text.MoveStopped.With("web")})

	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	s.observe("web", fields{"Phase": vmStopped})
	s.refuseWith(createCmd("other", specWithVolumes("data")), "uses the volume data")

	s.advanceTo(switched)
	s.wantStatus("web", vmStopped, "Switched", text.MovedStopped.With("bee"))
	wantFields(t, s.assigned("bee", "web"), fields{"Run": false})
	s.wantNode("bee", fields{"Host.Allocated": &logv1.Resources{DiskMib: 10}})
}

func TestVMThatADrainHasStoppedStartsOnTheTarget(t *testing.T) {
	s := webScene(t, createOp("web", 64, open).GetCreateVm().Spec)
	s.accept(&logv1.DrainOp{Name: "ant", StopLocal: true})
	s.wantVM("web", fields{"Placement.Held": true, "Placement.Leaving": false})

	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	s.advanceTo(done)
	wantFields(t, s.assigned("bee", "web"), fields{"Run": true})
	s.accept(&logv1.RemoveNodeOp{Name: "ant"})
}

func TestOfflineMoveNeedsRoomForWholePlacement(t *testing.T) {
	s := webScene(t, flakeWithPorts(3, 600, 40, 8080, 8081))
	s.accept(updateCmd("web", flakeWithPorts(1, 400, 40, 8080)))
	s.observe("web", fields{"SpecGeneration": 1})
	s.addVM("db", flakeWithPorts(3, 300, 70, 8080, 8081))
	s.changeFacts("bee", fields{"Capacity": &logv1.Resources{Vcpus: 1, MemoryMib: 899, DiskMib: 75}})
	why := strings.Join([]string{
		text.HostPortTaken.With("8080/tcp", "db"), text.HostPortTaken.With("8081/tcp", "db"),
		text.HostCPUs.With(1, 3, ""), text.HostMemory.With(599, 600, ""), text.HostDisk.With(5, s.volumesSize(s.VM("web")), ""),
	}, ", ")
	s.refuse(&logv1.MigrateVMOp{Name: "web", To: "bee", Offline: true}, codePrecondition, text.HostUnfitForMove, "bee", "web", why, text.FreeResources.With("web"))
	s.addHost("cat")
	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
}

func TestStoppedContainerReservesNoSpaceOnEitherHost(t *testing.T) {
	s := containerScene(t)
	s.runVM("web", containerSpec(&blixardv1.ContainerImage{Reference: "web", SizeBytes: 200 << 20}))
	s.accept(&logv1.PowerOp{Name: "web"})
	s.observe("web", fields{"Phase": vmStopped})
	wantEqual(t, s.reservedMiB("ant"), 0)

	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	wantEqual(t, s.reservedMiB("bee"), 20)
	s.advanceTo(switched)
	wantEqual(t, s.reservedMiB("ant"), 0)
	wantEqual(t, s.reservedMiB("bee"), 0)

	s.setFreeDisk("bee", 22)
	s.refuseWith(startOp("web"), "23 MiB are needed")
	s.setFreeDisk("bee", 23)
	s.accept(startOp("web"))
	wantEqual(t, s.reservedMiB("bee"), 23)
}

func TestAdviceToMoveOfflineKeepsTheTarget(t *testing.T) {
	s := webScene(t, statefulSpec())
	move := &logv1.MigrateVMOp{Name: "web", To: "bee"}

	s.changeFacts("ant", bootOnly)
	s.refuse(move, codePrecondition, text.CannotMove, "web", " live", text.HostHypervisorCannot.With("QEMU", "ant"), text.MoveOfflineTo.With("web", "bee"))

	s.accept(&logv1.PowerOp{Name: "web"})
	s.refuse(move, codePrecondition, text.CannotMove, "web", " live", text.IsStopped.With(), text.MoveStoppedTo.With("web", "bee"))
}

func TestEventsOfOfflineMoveMentionNoPause(t *testing.T) {
	s := webScene(t, systemSpec("db.img"))
	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})

	s.advanceTo(handedOver)
	s.wantEvent("VMHandedOver", "web", "ant", text.CopyingDisks.With("ant", "bee"))

	s.advanceTo(switched)
	s.observe("web", nil)
	s.wantEvent("VMMigrated", "web", "bee", text.VMMigratedOffline.With("bee"))
}

func TestStoppedVMWithoutHostMovesItsDisks(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	uid := s.diskOf("web", "data").Uid
	s.stopVM("web")
	s.fence("ant", epochFenced)
	s.wantHost("web", "")

	move := &logv1.MigrateVMOp{Name: "web", Offline: true}
	s.refuseWith(move, "ant has not responded")

	s.apply(s.bootOf("ant", "boot-ant", "dmi:ant"))
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})
	s.ignore(&logv1.MigrateVMOp{Name: "web", Offline: true, ValidateOnly: true})
	s.accept(move)
	wantFields(t, s.assigned("ant", "web"), fields{"Run": false, "Migration.Offline": true})

	s.advanceTo(done)
	s.wantVM("web", fields{"Placement.Node": "bee", "Run": false, "Deallocated": true})
	wantFields(t, s.diskOf("web", "data"), fields{"Uid": uid, "Node": "bee"})
}

func TestPlacementForAMoveHasAnEvent(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	s.stopVM("web")
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant", "dmi:ant"))
	s.wantHost("web", "")

	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	s.wantEvents(
		event{"VMPlaced", "web", "ant", text.VMPlaced.With("ant")},
		event{"VMMigrating", "web", "ant", text.VMMigratingStopped.With("bee")},
	)
}

// A start would give this VM empty disks on another host, and then delete those that its user wanted to move.
func TestRefusedMoveFromAnUnfitHostDoesNotAdviseAStart(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	s.stopVM("web")
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant", "dmi:ant"))
	spec := withDisks(replace, "data")
	spec.Require = map[string]string{"zone": "b"}
	s.accept(updateCmd("web", spec))

	s.refuseMoves(true, immobile{nil, text.HostOfDisksUnfit.With(), text.SeeExplain.With("web")})
}

func TestStoppedVMWithoutHostFollowsAVolumeThatMoves(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.addVolume("data", 10, "ant")
	s.runVM("web", specWithVolumes("data"))
	s.reconcileVolumes("ant")
	s.accept(&logv1.CreateVMOp{Name: "tool", Spec: specWithVolumes("data"), Stopped: true})

	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	s.advanceTo(done)
	s.stopVM("web")
	s.accept(startOp("tool"))
	s.wantHost("tool", "bee")
}

// copiedVolumeScene returns the hosts ant, bee and cat. The volume data is on ant, and has a mirror on bee.
func copiedVolumeScene(t *testing.T) *scene {
	s := equippedScene(t)
	s.accept(&logv1.CreateVolumeOp{Name: "data", Host: "ant", Spec: &logv1.VolumeSpec{SizeMib: 100, CopyCount: 2}})
	s.runHosts()
	s.addHost("cat", sameQEMU)
	return s
}

// moveWithCopies moves the VM web offline to a host, which first gets the mirrors that it lacks.
func (s *scene) moveWithCopies(to string) {
	s.t.Helper()
	s.accept(&logv1.MigrateVMOp{Name: "web", To: to, Offline: true})
	s.runHosts()
	s.advanceTo(done)
	s.runHosts()
	s.wantHost("web", to)
}

func TestOfflineMoveTakesReadOnlyVolumeWithCopies(t *testing.T) {
	s := copiedVolumeScene(t)
	s.runVM("web", specWithVolumes("data:ro"))

	// A running reader moves only to an in-sync copy.
	s.refuseWith(&logv1.MigrateVMOp{Name: "web", To: "cat", Offline: true}, "blixard vm stop web")

	s.stopVM("web")
	s.moveWithCopies("cat")
	wantFields(t, s.Volume("data"), fields{"Node": "cat", "Spec.CopyCount": 2})
}

func TestVolumeWithCopiesLeavesAStoppedVM(t *testing.T) {
	for name, isStopped := range map[string]bool{"running VM": false, "stopped VM": true} {
		t.Run(name, func(t *testing.T) {
			s := copiedVolumeScene(t)
			s.runVM("tool", specWithVolumes("data"))
			s.stopVM("tool")
			s.runVM("web", specWithVolumes("data"))
			s.runHosts()
			if isStopped {
				s.stopVM("web")
			}

			s.moveWithCopies("cat")
			wantFields(t, s.Volume("data"), fields{"Node": "cat"})
			s.wantVM("tool", fields{"Placement.Leaving": true})
		})
	}
}

func TestVolumeStaysWithAnotherReaderUntilItIsDetached(t *testing.T) {
	s := copiedVolumeScene(t)
	s.runVM("web", specWithVolumes("data:ro"))
	s.runVM("tool", specWithVolumes("data:ro"))
	s.refuseMoves(true, immobile{nil, text.VolumeShared.With(text.TheVM.With("tool"), "data"), text.DetachFirst.With("tool", "data")})

	s.accept(restartWith("tool", specWithVolumes()))
	s.observe("tool")
	s.moveWithCopies("bee")
}

func TestMoveEndsIfBothHostsLackADisk(t *testing.T) {
	for name, reportLoss := range map[string]func(*scene){
		"omitted":         func(s *scene) { s.loseFiles("web", "data") },
		"reported absent": func(s *scene) { s.reportInventory("bee", 99, s.diskOf("web", "data").Name) },
	} {
		t.Run(name, func(t *testing.T) {
			s := webScene(t, withDisks(open, "data"))
			s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
			s.advanceTo(handedOver)
			s.loseFiles("web", "data")
			s.advanceTo(switched)

			reportLoss(s)
			s.observeOther("web", asRemoved)
			s.wantVM("web", fields{"Migration.State": done})

			// The source's file may return, so nothing requests its removal.
			_, desiredVolumes := s.DesiredVolumes(s.id("ant"))
			wantEqual(t, len(desiredVolumes), 0)
		})
	}
}
