package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func revertOp() *logv1.RestoreSnapshotOp { return &logv1.RestoreSnapshotOp{Name: "before"} }

// updateAndRestart gives a VM another spec, and reports that the VM runs with it.
func (s *scene) updateAndRestart(vm string, spec *blixardv1.VMSpec) {
	s.t.Helper()
	s.accept(restartWith(vm, spec))
	s.observe(vm)
}

// upgradedScene returns the container web, which has got the image next after its snapshot before.
func upgradedScene(t *testing.T) *scene {
	s := containerScene(t)
	s.addImage("2", &logv1.ContainerConfig{References: []string{"next:latest"}, Command: []string{"/next"}})
	s.runVM("web", referenceSpec("web"))
	s.takeSnapshot("before", "web")
	s.updateAndRestart("web", referenceSpec("next"))
	return s
}

// wantImageOfSnapshot checks that the host of upgradedScene is to resume the snapshot with its image and its writable layer.
func (s *scene) wantImageOfSnapshot() {
	s.t.Helper()
	saved := s.Snapshot("before").Spec
	assigned := s.wantAssigned("web")
	wantEqual(s.t, assigned.Restore.GetName(), "before")
	wantEqual(s.t, record.ImageOf(assigned.Spec), record.ImageOf(saved))
	wantEqual(s.t, assigned.Spec.GetBoot().Program.WritableLayer, saved.GetBoot().Program.WritableLayer)
	wantEqual(s.t, s.VM("web").WrittenSpec.GetImage().Reference, "web")
}

func TestRevertUndoesAnUpdateOfTheImage(t *testing.T) {
	s := upgradedScene(t)
	layer := s.VM("web").Spec.GetBoot().Program.WritableLayer
	s.accept(revertOp())
	s.wantImageOfSnapshot()

	// The revert may yet be cancelled, so the guest must not delete the present layer.
	wantValues(t, s.VM("web").Spec.GetBoot().Program.KeptWritableLayers, layer)
}

func TestRevertWorksAfterARollbackToItsSpec(t *testing.T) {
	s := upgradedScene(t)
	generation := s.accept(&logv1.RollbackVMOp{Name: "web", Restart: true}).GetVm().SpecGeneration
	s.observe("web")

	s.accept(revertOp())
	s.wantImageOfSnapshot()
	s.wantVM("web", fields{"SpecGeneration": generation})
}

func TestRevertBringsBackAWritableLayerThatWasDeleted(t *testing.T) {
	s := upgradedScene(t)
	for _, digit := range []string{"3", "4"} {
		s.addImage(digit, &logv1.ContainerConfig{References: []string{"v" + digit + ":latest"}, Command: []string{"/next"}})
		s.updateAndRestart("web", referenceSpec("v"+digit))
	}
	s.accept(&logv1.RollbackVMOp{Name: "web", SpecGeneration: 1, Restart: true}) // gets an empty layer
	s.observe("web")

	s.accept(revertOp())
	s.wantImageOfSnapshot()
}

func TestRevertStartsAStoppedVMWithTheSpecOfItsSnapshot(t *testing.T) {
	s := upgradedScene(t)
	s.stopVM("web")
	s.accept(revertOp())
	s.wantImageOfSnapshot()
	s.wantVM("web", fields{"Run": true, "Deallocated": false, "Placement.Vcpus": 1})
}

func TestRevertUndoesAnUpdateOfAFlake(t *testing.T) {
	s := nixScene(t)
	s.runVM("db", flakeListing("var.img"))
	s.takeSnapshot("before", "db")
	newer := flakeListing("var.img")
	newer.GetFlake().StorePath = "/nix/store/newer"
	s.accept(restartWith("db", newer))
	s.observe("db", fields{"Runner.StorePath": "/nix/store/newer"})

	s.accept(revertOp())
	wantFields(t, s.wantAssigned("db"), fields{"Runner.StorePath": "/nix/store/db", "Fresh": false})
}

func TestRevertKeepsPoliciesAndSizes(t *testing.T) {
	for name, change := range map[string]func(*blixardv1.VMSpec){
		"more copies":    func(spec *blixardv1.VMSpec) { spec.Copies = 3 },
		"one copy":       func(spec *blixardv1.VMSpec) { spec.Copies = 1 },
		"restart policy": func(spec *blixardv1.VMSpec) { spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER },
		"host loss":      func(spec *blixardv1.VMSpec) { spec.OnHostLoss = wait },
		"larger disk":    func(spec *blixardv1.VMSpec) { spec.GetBoot().Disks[0].SizeBytes *= 2 },
	} {
		t.Run(name, func(t *testing.T) {
			s := copiesScene(t)
			s.takeSnapshot("before", "db")
			spec := clone(s.VM("db").WrittenSpec)
			change(spec)
			want := s.accept(updateCmd("db", spec)).GetVm()

			unchanged := s.fork()
			unchanged.accept(revertOp())
			unchanged.wantVM("db", fields{"SpecGeneration": want.SpecGeneration})

			s.updateAndRestart("db", edited(spec, fields{"Vcpus": 2}))
			s.accept(revertOp())
			wantProto(t, s.VM("db").Spec, want.Spec)
			wantProto(t, s.VM("db").WrittenSpec, want.WrittenSpec)
		})
	}
}

func TestRevertReturnsToTheServiceThatSharesItsPort(t *testing.T) {
	s := equippedScene(t)
	replica := edited(imageSpec(defaultInterface()), fields{"Service": "shop"})
	replica.Interfaces[0].Ports = []*blixardv1.PortForward{{HostPort: 8080, GuestPort: 80}}
	s.runVM("web", replica)
	s.runVM("other", replica)
	s.takeSnapshot("before", "web")
	s.updateAndRestart("web", imageSpec(defaultInterface()))
	s.updateAndRestart("web", edited(imageSpec(defaultInterface()), fields{"Vcpus": 2}))

	s.accept(revertOp())
	s.wantVM("web", fields{"Spec.Service": "shop", "Spec.Interfaces.0.Ports.0.HostPort": 8080})
}

func TestRevertTakesNoOwnDiskAway(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	s.takeSnapshot("before", "web")
	s.accept(updateCmd("web", specWithDisks(&blixardv1.Disk{Name: "late", SizeBytes: 5 << 20})))
	s.refuseWith(revertOp(), "the disk late")
}

func TestRevertNeedsItsSpecInTheHistory(t *testing.T) {
	s := upgradedScene(t)
	for vcpus := range uint32(5) {
		s.updateAndRestart("web", edited(referenceSpec("next"), fields{"Vcpus": 2 + vcpus}))
	}
	s.refuse(revertOp(), codePrecondition, text.SnapshotOfOtherSpec, "web", "before")
}
