package mutants

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

// A user tries to move VMs to each host. All hosts have declared the first directory, two the second, and none the third.
func moveWithShares(s *sim.Story) {
	s.UploadImage()
	for i, source := range []string{"/srv/2", "/srv/1", "/srv/0"} {
		name := fmt.Sprint("vm", i)
		spec := sim.OpenVM()
		spec.Shares = []*blixardv1.Share{{Tag: "data", Source: source, ReadOnly: true}}
		s.MustDo(client.Create, name, spec)

		for _, m := range s.Machines {
			s.AwaitRunning(name)
			s.Do(client.NewOperation(&logv1.MigrateVMOp{Name: name, To: m.Name, Offline: true}))
			s.Wait(30 * time.Second)

			_, host := s.AwaitRunning(name)
			isSharedByAll := source == "/srv/0"
			if isSharedByAll && host != m {
				s.Fail(storyContinues, "%s has not moved to %s", name, m.Name)
			}
		}
	}
	s.CheckEnd()
}

// The only host with the share of a VM is removed, and the user starts the VM on another one.
func restartWithoutShare(s *sim.Story) {
	s.UploadImage()
	spec := sim.SharingVM()
	spec.GetBoot().Disks = nil
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", spec)
	_, host := s.AwaitRunning("a")

	s.Inject(fault.Isolate{Node: host.Number(), For: 2 * time.Minute})
	awaitSuspect(s, host)
	s.Submit(client.RemoveLostNode, host.Name, nil)
	s.Until("the VM is released", 10*time.Minute, func() bool { return s.Newest.VMs["a"].Placement == nil })

	s.Do(client.NewOperation(&logv1.PowerOp{Name: "a", Run: true, Restart: true}))
	s.AwaitRunning("a")
	s.CheckEnd()
}

// A VM without copies takes a volume that has two. All its disks then return to one copy, twice.
func takeOverCopies(s *sim.Story) {
	s.UploadImage()
	spec := sim.VolumeVM()
	volume := spec.Volumes[0].Volume
	requireAnswer(s, &logv1.CreateVolumeOp{Name: volume, Spec: &logv1.VolumeSpec{SizeMib: 1024, CopyCount: 2}}, "")
	s.MustDo(client.Create, "db", spec)

	for _, count := range []uint32{2, 1, 1, 2, 1} {
		s.MustDo(client.Start, "db", nil)
		s.AwaitRunning("db")
		requireAnswer(s, &logv1.SetCopyCountOp{Name: volume, CopyCount: count}, "")
		s.Wait(time.Minute)
		s.MustDo(client.Stop, "db", nil)
		s.Wait(time.Minute)
	}
	s.CheckEnd()
}

// A NixOS VM drops its disk and moves. A rollback is refused there, and also after the deletion of the disk.
func rollBackToDisk(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.MigratableNixVM())
	s.AwaitRunning("a")
	disk := s.Newest.VMs["a"].Volumes[0].Volume

	without := sim.MigratableNixVM()
	without.GetNixos().Disks = nil
	requireAnswer(s, &logv1.UpdateVMOp{Name: "a", Spec: without, Restart: true}, "")
	s.Wait(2 * time.Minute)
	s.StartMigration("a")
	s.Wait(2 * time.Minute)
	requireAnswer(s, &logv1.RollbackVMOp{Name: "a"}, text.EarlierDiskElsewhere.Name)

	requireAnswer(s, &logv1.DeleteVolumeOp{Name: disk}, "")
	s.Wait(time.Minute)
	requireAnswer(s, &logv1.RollbackVMOp{Name: "a"}, text.RollbackWithoutDisk.Name)
	s.Checkers.AwaitConvergence(atRest, "the refusal") // the history of the VM lacks the requests of requireAnswer
}
