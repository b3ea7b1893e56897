package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func flakeListing(image string) *blixardv1.VMSpec {
	return flakeSpec(&blixardv1.MicrovmConfig{DiskBytes: 16 << 20, Volumes: []*blixardv1.MicrovmVolume{{Image: image, SizeBytes: 16 << 20}}})
}

func packageFlake() *blixardv1.VMSpec {
	spec := flakeListing("")
	spec.GetFlake().Config = nil
	spec.Interfaces = noInterfaces()
	return spec
}

func TestImageLeavesTheDirectoryOfAFlakeAndDoesNotReturn(t *testing.T) {
	s := nixScene(t)
	s.runVM("db", packageFlake())
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: flakeListing("var.img"), Restart: true})

	vm := s.VM("db")
	directory := s.ownVolume(vm, vmspec.Directory)
	wantProto(t, s.volumeConfigs(vm, vm.Placement.NodeId, nil)[0].Directory, &logv1.DesiredVolume{Uid: directory.Uid, Name: directory.Name, Created: true})
	wantEqual(t, s.fallbackGeneration(vm).GetSpecGeneration(), 1)

	s.observe("db")
	withoutAutoCreate := flakeSpec(&blixardv1.MicrovmConfig{OtherStorage: []string{"var.img"}})
	for _, spec := range []*blixardv1.VMSpec{packageFlake(), flakeListing("./var.img"), withoutAutoCreate} {
		s.refuse(&logv1.UpdateVMOp{Name: "db", Spec: spec, Restart: true}, codePrecondition, text.ImageWouldBeHidden, "var.img")
	}
	s.refuse(&logv1.RollbackVMOp{Name: "db", Restart: true}, codePrecondition, text.ImageWouldBeHidden, "var.img")
}

func TestImageThatIsAddedDuringATakeOverIsTakenOver(t *testing.T) {
	s := nixScene(t)
	s.accept(&logv1.CreateVMOp{Name: "db", Spec: packageFlake(), TakeOver: &logv1.TakeOver{Node: "n2"}})
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: flakeListing("var.img"), Restart: true})
	wantEqual(t, s.ownVolume(s.VM("db"), "var.img").GetPending().GetTakeOver(), "/var/lib/microvms/db")
}

func TestCloneOfAFlakeStartsWithTheRunnerOfItsSnapshot(t *testing.T) {
	s := nixScene(t)
	s.runVM("db", flakeListing("var.img"))
	s.takeSnapshot("before", "db")

	s.refuse(&logv1.CloneSnapshotOp{Name: "before", Vm: "twin", Memory: true}, codePrecondition, text.NixCloneWithMemory, "before")
	twin := s.accept(&logv1.CloneSnapshotOp{Name: "before", Vm: "twin"}).GetVm()
	wantEqual(t, twin.Runner.GetStorePath(), "/nix/store/db")
	wantEqual(t, twin.Spec.GetFlake().Attribute, "db")
}

func TestCloneOfANixosSpecIsBuiltFromThePinsOfItsSnapshot(t *testing.T) {
	s := nixScene(t)
	s.accept(&logv1.SetPinsOp{Pins: &logv1.Pins{Lock: &blixardv1.ImageRef{Digest: lock1, SizeBytes: 9}}})
	s.runVM("db", inlineSpec("{ }", 200))
	s.takeSnapshot("before", "db")
	s.accept(&logv1.SetPinsOp{Pins: &logv1.Pins{Lock: &blixardv1.ImageRef{Digest: lock2, SizeBytes: 9}}})
	s.deleteAndAck("db")
	wantEqual(t, s.Artifact(lock1).References, 1)

	twin := s.accept(&logv1.CloneSnapshotOp{Name: "before", Vm: "twin"}).GetVm()
	wantEqual(t, twin.Pins.Lock.Digest, lock1)
	if twin.Runner != nil {
		t.Error("the clone has the runner, and so the machine id, of the original")
	}
}

func TestCloneWithAMovedTapNeedsTheAddressesOfItsOriginal(t *testing.T) {
	const mac = "02:00:00:00:06:01"
	s := networkScene(t, "10.9.0.0/24")
	moved := &blixardv1.MovedTap{Tap: "vm-db", Network: "lan", Address: "10.9.0.7", Mac: mac}
	spec := flakeListing("var.img")
	spec.Interfaces = []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("lan"), Address: moved.Address, Mac: mac}}
	spec.GetFlake().InterfaceChanges = &blixardv1.InterfaceChanges{MovedTaps: []*blixardv1.MovedTap{moved}}
	s.runVM("db", spec)
	s.takeSnapshot("before", "db")
	s.refuse(&logv1.CloneSnapshotOp{Name: "before", Vm: "twin"}, codePrecondition, text.CloneOfMovedTap, "before", "db", "vm-db")

	s.deleteAndAck("db")
	twin := s.accept(&logv1.CloneSnapshotOp{Name: "before", Vm: "twin"}).GetVm()
	wantEqual(t, twin.Spec.Interfaces[0].Mac, mac)
	wantEqual(t, s.addressOf("twin", 0), moved.Address)
}

func TestCloneLosesTheInterfaceForItsDomains(t *testing.T) {
	const mac = "02:00:00:00:00:09"
	spec := flakeListing("var.img")
	spec.Interfaces = []*blixardv1.Interface{{Kind: blixardv1.OnNetwork(vmspec.DefaultNetwork), Mac: mac}}
	spec.GetFlake().InterfaceChanges = &blixardv1.InterfaceChanges{Ingress: &blixardv1.IngressInterface{Mac: mac}}

	vmspec.DropIdentity(spec)
	wantEqual(t, len(spec.Interfaces), 0)
	wantEqual(t, spec.GetFlake().InterfaceChanges == nil, true)
}
