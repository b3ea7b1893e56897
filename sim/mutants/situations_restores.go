package mutants

import (
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

var restoreSituations = []Situation{
	reaches(restoreFindsRewoundWriter, twoHosts,
		"restores: a found file has gone back in time within its session", "restores: a user removes a host that may have a file of an unlocated volume"),
	reaches(restoreAfterRecovery, twoHosts, "restores: an unlocated volume has two rival writers"),
	reaches(backUpDuringRevert, twoHosts, "restores: the state was saved during a revert"),
	reaches(revertToDeletedVolume, twoHosts, "snapshots: a revert finds another volume under a saved name"),
	reaches(revertToLostFiles, twoHosts, "snapshots: the files are lost during a revert"),
	reaches(hastyRestore, sim.Config{},
		"restores: a backup is restored under a guest that may run",
		"restores: a staged volume lacks its data"),
	reaches(sim.DiskOnAbsentHost, sim.RestoreConfig(),
		"requests: a request from before a restore arrives",
		"restores: a machine returns that joined after the backup"),
}

// requireDoubt lets both hosts rejoin a restored cluster, which must leave the choice of a file to its admin.
func (c copiedVM) requireDoubt() {
	c.Rejoin(c.writer)
	c.Rejoin(c.mirror)
	c.ConfirmOldOff()
	c.Wait(30 * time.Second)
	require(c.Story, "the volume is still unlocated", c.volume().GetLocating() != nil)
}

// The writer's disk returns from a snapshot after the loss of the cluster. The admin tries to remove the host of the newer file.
func restoreFindsRewoundWriter(s *sim.Story) {
	c := runCopiedVM(s)
	s.TakeBackup()
	c.rewindWriter()
	s.Restore()
	c.requireDoubt()
	requireAnswer(s, &logv1.RemoveNodeOp{Name: c.mirror.NodeName}, text.NodeHasFoundFiles.Name)
}

// A volume is recovered from an outdated mirror after the backup, so two files have been its writer.
func restoreAfterRecovery(s *sim.Story) {
	c := runCopiedVM(s)
	s.TakeBackup()
	c.cutStreams()
	c.awaitOutOfSync()
	s.MustDo(client.Restart, "a", nil)
	s.Wait(20 * time.Second)

	c.writer.PowerOff()
	awaitSuspect(s, c.writer)
	mustSend(s, &logv1.RecoverVolumeOp{Name: c.volume().Name, From: c.mirror.NodeName})
	awaitRunningOn(s, c.mirror)
	s.Wait(10 * time.Second)

	s.Restore()
	c.requireDoubt()
}

// snapshotVolumeVM runs the VM a with a volume on n2, and returns that machine when the VM has a snapshot.
func snapshotVolumeVM(s *sim.Story) *world.Machine {
	s.UploadImage()
	s.CreateVolume()
	host := s.Machines[1]
	runOnHost(s, host, "a", sim.VolumeVM())
	s.MustDo(client.CreateSnapshot, "a", nil)
	s.Wait(10 * time.Second)
	return host
}

// The backup has a revert that ends afterwards. A second revert would lose what the guest has written since.
func backUpDuringRevert(s *sim.Story) {
	snapshotVolumeVM(s)
	s.MustDo(client.RestoreSnapshot, "a", nil)
	s.RestoreAfter(func() { s.Wait(20 * time.Second) })
	require(s, "the revert is not requested again", s.View().VM("a").Restore == nil)
	s.AwaitRunning("a")
}

// The volume in a snapshot is deleted, and a new one gets its name.
func revertToDeletedVolume(s *sim.Story) {
	snapshotVolumeVM(s)
	stopVM(s)
	without := sim.VolumeVM()
	without.Volumes = nil
	s.MustDo(client.Update, "a", without)
	s.Wait(5 * time.Second)
	s.MustDo(client.DeleteVolume, client.VolumeNames[0], nil)
	s.Wait(10 * time.Second)

	s.CreateVolume()
	s.MustDo(client.Update, "a", sim.VolumeVM())
	requireAnswer(s, &logv1.RestoreSnapshotOp{Name: client.SnapshotName("a")}, text.SnapshotOfOtherVolume.Name)
}

// The files of a snapshot vanish, and a user reverts to them. The loss counts only with a later list of snapshots to keep.
func revertToLostFiles(s *sim.Story) {
	host := snapshotVolumeVM(s)
	runOnHost(s, host, "b", sim.ImageVM())
	host.DestroySnapshots()
	s.MustDo(client.RestoreSnapshot, "a", nil)
	s.MustDo(client.CreateSnapshot, "b", nil)

	s.Until("the snapshot has failed", time.Minute, func() bool { return s.Snapshot("a").State == logv1.SnapshotState_SNAPSHOT_STATE_FAILED })
	require(s, "the revert is cancelled", s.View().VM("a").Restore == nil)
}
