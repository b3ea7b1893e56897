package mutants

import (
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
)

// A VM with a named volume is reverted, and then cloned.
func revertWithVolume(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "db", sim.VolumeVM())
	s.AwaitRunning("db")
	s.MustDo(client.CreateSnapshot, "db", nil)
	s.Wait(10 * time.Second)

	s.MustDo(client.RestoreSnapshot, "db", nil)
	s.Wait(time.Minute)
	s.AwaitRunning("db")

	requireAnswer(s, &logv1.CloneSnapshotOp{Name: client.SnapshotName("db"), Vm: "twin"}, "")
	s.AwaitRunning("twin")
	s.CheckEnd()
}

// Two VMs read one volume. A user tries to revert one while the other runs, and to start the other during the revert.
func revertBesideReader(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	for _, name := range []string{"a", "b"} {
		spec := sim.VolumeVM()
		spec.Volumes[0].ReadOnly = true
		s.MustDo(client.Create, name, spec)
		s.AwaitRunning(name)
	}
	s.MustDo(client.CreateSnapshot, "a", nil)
	s.Wait(10 * time.Second)

	revert := &logv1.RestoreSnapshotOp{Name: client.SnapshotName("a")}
	requireAnswer(s, revert, text.SnapshotVolumeInUse.Name)

	s.MustDo(client.Stop, "b", nil)
	s.Wait(time.Minute)
	requireAnswer(s, revert, "")
	requireAnswer(s, &logv1.PowerOp{Name: "b", Run: true}, text.VolumeWritten.Name)
	s.CheckEnd()
}
