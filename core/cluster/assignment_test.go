package cluster

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestAssignmentHasEverythingToRunVM(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.addVM("other", statelessSpec())
	s.apply(&logv1.AnnounceArtifactOp{Digest: aKernel.Digest, Size: aKernel.SizeBytes, NodeId: s.id("bee")})
	s.editVM("web", fields{"RunGeneration": 20, "Placement.Starts": 3, "SpecGeneration": 6, "Restore.Name": "monday", "Placement.Lease": leaseNone, "Placement.LeaseMs": 5})
	vm := s.VM("web")
	wantFields(t, s.assigned("ant", "web"), fields{
		"Uid": vm.Uid, "Incarnation": vm.Placement.Incarnation, "Revision": vm.AssignmentRevision, "Spec": vm.Spec, "SpecGeneration": 6,
		"Run": true, "RunGeneration": 23, "Lease": leaseLong, "LeaseMs": 3_600_000, "Hypervisor": kindQEMU, "Restore": vm.Restore,
		"Remove": false, "Migration": nil, "Paused": false, "Fresh": false, "RestartWhenBuilt": false,
		"Artifacts.0":    aKernel,
		"Volumes.0.Disk": "data", "Volumes.0.Volume.Uid": vm.Volumes[0].Uid, "Volumes.0.Volume.Owner": vm.Uid, "Volumes.1.Disk": "logs",
	})
	for _, flag := range []fields{{"Paused": true}, {"Fresh": true}, {"RestartWhenBuilt": true}, {"Run": false}} {
		wantFields(t, s.assignmentFor(edited(vm, flag), s.id("ant")), flag)
	}
	for from, want := range map[uint64]int{vm.AssignmentRevision - 1: 1, vm.AssignmentRevision: 0} {
		to, list := s.Assignments(s.id("ant"), from)
		wantEqual(t, to, vm.AssignmentRevision)
		wantEqual(t, len(list), want)
	}
}

func TestUnbuiltSpecIsPlacedWithItsFallback(t *testing.T) {
	old := edited(systemSpec("both.img"), fields{"OnHostLoss": replace})
	old.GetNixos().Modules[0].Source = &blixardv1.NixosModule_File{File: aKernel}
	s := webScene(t, old)
	built := s.VM("web").Placement
	s.accept(updateCmd("web", edited(systemSpec("both.img"), fields{"OnHostLoss": replace, "Vcpus": 2, "MemoryBytes": 400 << 20})))
	s.fence("ant", epochFenced)
	s.wantVM("web", fields{"Placement.Vcpus": 3, "Placement.MemoryMib": 600, "Placement.DiskMib": built.DiskMib})
	wantFields(t, s.assigned("bee", "web"), fields{
		"Runner": nil, "Fallback.SpecGeneration": 1, "Artifacts.0": aKernel, "Volumes.0.Disk": "both.img",
	})
	s.observe("web")
	wantFields(t, s.assigned("bee", "web"), fields{"Runner": s.VM("web").Runner, "Fallback": nil, "RunnerAddresses": nil, "Artifacts": nil, "Volumes.0.Disk": "both.img"})
}

// Load does not require a uid, and the index key of such a VM ends after the revision.
func TestAssignmentsIncludeLoadedVMWithoutUID(t *testing.T) {
	s := webScene(t, statelessSpec())
	loaded, err := Load(func(yield func(key, value []byte) bool) {
		yield([]byte(metaKey), logv1.Encode(s.Meta()))
		yield([]byte(nodeKey(s.id("ant"))), logv1.Encode(s.NodeByName("ant")))
		yield([]byte(vmKey("web")), logv1.Encode(edited(s.VM("web"), fields{"Uid": ""})))
	})
	wantEqual(t, err, nil)
	_, list := loaded.Assignments(s.id("ant"), 0)
	wantEqual(t, len(list), 1)
}

// Seed 1247050: the VM waited for the host of its disks, on which only its newest spec would have fit.
func TestVMReturnsToItsDisksOnlyIfItsFallbackFits(t *testing.T) {
	s := webScene(t, edited(systemSpec("a.img"), fields{"OnHostLoss": replace}))
	s.accept(updateCmd("web", edited(systemSpec("a.img"), fields{"OnHostLoss": replace, "MemoryBytes": 400 << 20})))
	released := edited(s.VM("web"), fields{"Placement": nil})
	for free, isBound := range map[uint64]bool{599: false, 600: true} {
		s.editNode("ant", fields{"Host.Allocated.MemoryMib": s.NodeByName("ant").Host.Facts.Capacity.MemoryMib - free})
		wantEqual(t, len(s.vmNeed(released).Local) > 0, isBound)
	}
}

func TestFallbackNeedsItsDisks(t *testing.T) {
	s := webScene(t, systemSpec("old.img", "both.img"))
	s.accept(&logv1.UpdateVMOp{Name: "web", Spec: systemSpec("both.img"), Restart: true})
	wantFields(t, s.assigned("ant", "web"), fields{"Fallback.SpecGeneration": 1, "Volumes.1.Disk": "old.img"})

	// A stop releases the dropped disk, which a user may then delete.
	s.accept(&logv1.PowerOp{Name: "web"})
	s.observe("web", withoutBuild, fields{"Phase": vmStopped, "SpecGeneration": 1})
	s.accept(startOp("web"))
	wantFields(t, s.assigned("ant", "web"), fields{"Fallback": nil})
}

func TestSilentHostIsNoSource(t *testing.T) {
	s := keptScene(t)
	s.suspect("ant", true)
	wantEqual(t, strings.Join(s.sourcesOf("/nix/store/v1"), " "), "bee:1")
	s.wantHolders("/nix/store/v1", "bee", "ant")
}
