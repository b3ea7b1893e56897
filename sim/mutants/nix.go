package mutants

import (
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
)

// flakeWithImage returns a flake whose hypervisor can't save memory.
func flakeWithImage(ref string) *blixardv1.VMSpec {
	config := &blixardv1.MicrovmConfig{
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR,
		Vcpus:       1,
		MemoryBytes: 256 << 20,
		DiskBytes:   64 << 20,
		Volumes:     []*blixardv1.MicrovmVolume{{Image: "var.img", SizeBytes: 64 << 20}},
	}
	return &blixardv1.VMSpec{
		OnUpdate: blixardv1.OnUpdate_ON_UPDATE_RESTART,
		Source:   &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{From: &blixardv1.Flake_Ref{Ref: ref}, Config: config}},
	}
}

// An update of a flake is undone by a revert, and the snapshot is cloned.
func revertFlake(s *sim.Story) {
	s.MustDo(client.Create, "db", flakeWithImage("github:me/infra/0"))
	s.AwaitRunning("db")
	s.MustDo(client.CreateSnapshot, "db", nil)
	s.Wait(10 * time.Second)
	s.MustDo(client.Update, "db", flakeWithImage("github:me/infra/1"))
	s.Wait(time.Minute)

	revert := &logv1.RestoreSnapshotOp{Name: client.SnapshotName("db")}
	requireAnswer(s, revert, "")
	s.Wait(time.Minute)

	requireAnswer(s, &logv1.CloneSnapshotOp{Name: revert.Name, Vm: "twin", Memory: true}, text.NixCloneWithMemory.Name)
	requireAnswer(s, &logv1.CloneSnapshotOp{Name: revert.Name, Vm: "twin"}, "")
	s.AwaitRunning("twin")
	s.CheckEnd()
}

// A package becomes a flake with a configuration, and its user tries to return.
func listImageOfFlake(s *sim.Story) {
	asPackage := flakeWithImage("github:me/infra/0")
	asPackage.GetFlake().Config = nil
	s.MustDo(client.Create, "db", asPackage)
	s.AwaitRunning("db")
	s.MustDo(client.Update, "db", flakeWithImage("github:me/infra/1"))
	s.Wait(2 * time.Minute)

	requireAnswer(s, &logv1.RollbackVMOp{Name: "db"}, text.ImageWouldBeHidden.Name)
	s.CheckEnd()
}
