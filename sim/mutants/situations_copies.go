package mutants

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/vmm/storage/replica"
)

var copySituations = []Situation{
	reaches(repeatOldDrop, twoHosts, "copies: a drop arrives after its mirror has joined again", "copies: a proposal names an outdated session"),
	reaches(writerGoesBack, twoHosts, "copies: an in-sync mirror has writes that the writer lacks"),
	reaches(writerGoesBackAlone, twoHosts, "copies: an out-of-sync mirror has writes that the writer lacks"),
	reaches(writerShrinksBeforeDrop, twoHosts, "copies: the file of a writer shrinks before a proposal"),
	reaches(verifyAfterLateResult, twoHosts, "copies: the result of an earlier verification arrives during a later one"),
	reaches(repairLosesSource, twoHosts, "copies: a repair loses its source or its writer"),
	reaches(moveOvertakesRepair, twoHosts, "copies: a move, a reader or a pause interrupts a repair"),
	reaches(writerReturnsDuringRecovery, twoHosts, "copies: a requested recovery becomes needless or impossible"),
	reaches(oldWriterFindsOldDesiredState, twoHosts, "copies: an ended session connects to a mirror"),
	reaches(fenceAfterFailedStarts, twoHosts, "volumes: a VM that did not start leaves its host by a fence"),
	reaches(addCopyDuringMove, twoHosts, "copies: a volume is to get copies while it moves"),
	reaches(startFailsBesideCopy, twoHosts, "volumes: a VM that did not start leaves disks with earlier data"),
	reaches(hangWriters, twoHostsSlowDeaths, "copies: a live instance is abandoned on a stalled disk"),
	reaches(repeatOldOpen, twoHosts, "copies: an open from before the present session arrives"),
	reaches(resistDrop, twoHosts, "copies: a drop of an older version still applies"),
}

// runCopiedVM returns when the guest has written for a while, with its mirror in sync.
func runCopiedVM(s *sim.Story) copiedVM {
	c := startCopiedVM(s)
	c.awaitInSync()
	s.AwaitRunning("a")
	s.Wait(5 * time.Second)
	return c
}

func (c copiedVM) diskOn(m *world.Machine) mirrors.Disk {
	disks := mirrors.Disks(c.World)
	return disks[slices.IndexFunc(disks, func(d mirrors.Disk) bool { return d.Machine() == m })]
}

// awaitProposal returns the writer's next report with a kind of change, before the cluster has it.
func (c copiedVM) awaitProposal(kind logv1.InSyncChangeKind) *logv1.ReplicationReport {
	file := c.fileOn(c.writer)
	c.Until(kind.String(), 2*time.Minute, func() bool { return file.Report().Change.GetKind() == kind })
	return proto.CloneOf(file.Report())
}

// awaitDifference waits until the cluster has recorded that the mirror differs.
func (c copiedVM) awaitDifference() {
	c.Until("a difference is found", 8*time.Second, func() bool { return len(c.volume().Copies[0].GetMirror().Differences) > 0 })
}

// A host repeats the Open of an ended replication session, while the next one runs.
func repeatOldOpen(s *sim.Story) {
	c := runCopiedVM(s)
	s.MustDo(client.Restart, "a", nil)
	report := c.awaitProposal(logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN)
	s.Wait(20 * time.Second)
	s.MustDo(client.Restart, "a", nil)
	s.Wait(20 * time.Second)

	volume := c.volume()
	c.forgeReport(c.writer, &logv1.InventoryDelta{
		Revision: volume.DesiredRevision,
		Sequence: s.Newest.Nodes[c.writer.ID].Host.VolumeSequence + 1,
		Changed:  []*logv1.VolumeReport{{Uid: volume.Uid, CopyId: volume.CopyId, SizeMib: volume.Spec.SizeMib, Replication: report}},
	})
	s.Wait(5 * time.Second)
	c.finish()
}

// A faulty host repeats the Drop of an ended replication session: with its old version, and then with the present one.
func repeatOldDrop(s *sim.Story) {
	c := runCopiedVM(s)
	c.cutStreams()
	report := c.awaitProposal(logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP)
	c.awaitOutOfSync()
	clear(s.Net.Cut)
	s.MustDo(client.Restart, "a", nil)
	s.Wait(20 * time.Second)
	c.awaitInSync()

	volume := c.volume()
	for _, version := range []uint64{report.Change.Version, volume.DesiredRevision} {
		report.Change.Version = version
		c.forgeReport(c.writer, &logv1.InventoryDelta{
			Revision: volume.DesiredRevision,
			Sequence: s.Newest.Nodes[c.writer.ID].Host.VolumeSequence + 1,
			Changed:  []*logv1.VolumeReport{{Uid: volume.Uid, SizeMib: volume.Spec.SizeMib, Replication: report}},
		})
		s.Wait(time.Second)
		require(s, "the Drop has no effect", c.volume().DesiredRevision == volume.DesiredRevision)
	}
}

// rewindWriter takes the writer's file back by a few flushes, which only the mirror has recorded.
func (c copiedVM) rewindWriter() {
	putBack := c.diskOn(c.writer).Snapshot()
	c.Wait(10 * time.Second)
	putBack()
}

// The writer's file goes back in time, and the VM continues with its mirror.
func writerGoesBack(s *sim.Story) {
	c := runCopiedVM(s)
	c.rewindWriter()
	s.MustDo(client.Restart, "a", nil)
	awaitRunningOn(s, c.mirror)
}

// The writer's file goes back in time while its mirror is cut off. Each then has writes that the other lacks.
func writerGoesBackAlone(s *sim.Story) {
	c := runCopiedVM(s)
	c.rewindWriter()
	c.cutStreams()
	s.MustDo(client.Restart, "a", nil)
	c.awaitOutOfSync()
	s.Wait(10 * time.Second)

	kept := c.fileOn(c.mirror).Content()
	clear(s.Net.Cut)
	s.Wait(30 * time.Second)
	require(s, "the mirror keeps its data", c.fileOn(c.mirror).Content() == kept)
}

// The writer's file shrinks while a flush waits for the mirror, which is now the only good copy.
func writerShrinksBeforeDrop(s *sim.Story) {
	c := runCopiedVM(s)
	session := c.fileOn(c.writer).Session
	s.Until("a flush waits", time.Minute, func() bool { return session.WaitingSince != 0 })
	c.cutStreams()
	s.MustDo(client.PauseVM, "a", nil)
	s.Wait(time.Duration(replica.Timeout) / 2) // the guest's last sync would notice the size first
	c.diskOn(c.writer).Shrink(0)

	s.Until("the mirror is the writer", 2*time.Minute, func() bool { return c.volume().NodeId == c.mirror.ID })
}

// A sector rots just after a periodic verification. Its late result must not answer the user who asks for another one.
func verifyAfterLateResult(s *sim.Story) {
	c := runCopiedVM(s)
	s.MustDo(client.PauseVM, "a", nil)
	s.Clients.SetVerifyInterval(20 * time.Second)
	c.awaitProposal(logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED)

	delayOutgoing(s, c.writer, time.Second)
	c.diskOn(c.mirror).Rot(0)
	mustSend(s, &logv1.VerifyVolumeOp{Name: c.volume().Name})
	c.awaitDifference()
}

// A user repairs a volume from a mirror whose host has just failed.
func repairLosesSource(s *sim.Story) {
	c := runCopiedVM(s)
	stopVM(s)
	s.Wait(5 * time.Second)
	c.diskOn(c.mirror).Rot(0)
	mustSend(s, &logv1.VerifyVolumeOp{Name: c.volume().Name})
	c.awaitDifference()

	c.mirror.PowerOff()
	mustSend(s, &logv1.RepairVolumeOp{Name: c.volume().Name, From: c.mirror.NodeName})
	s.Until("the repair is cancelled", time.Minute, func() bool { return c.volume().Replication.RepairFrom == 0 })
}

// A VM moves to the host of its mirror, can't start there, and returns with its data.
func startFailsBesideCopy(s *sim.Story) {
	c := runCopiedVM(s)
	uid := c.volume().Uid
	for range 10 {
		s.ArmFailpoint(c.mirror, "ForkFails")
	}
	s.MustDo(client.MigrateOffline, "a", nil)
	s.Until("the VM has moved", time.Minute, func() bool { return c.volume().NodeId == c.mirror.ID })

	awaitRunningOn(s, c.writer)
	require(s, "the VM has its old disk", c.volume().Uid == uid)
}

// A user asks for a second copy of a volume that is on its way to another host.
func addCopyDuringMove(s *sim.Story) {
	beginVolumeMigration(s)
	requireAnswer(s, &logv1.SetCopyCountOp{Name: client.VolumeNames[0], CopyCount: 2}, text.VolumeMoving.Name)
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_DONE)
}

// A user moves a VM while its volume is being repaired.
func moveOvertakesRepair(s *sim.Story) {
	c := runCopiedVM(s)
	stopVM(s)
	s.Wait(5 * time.Second)
	c.diskOn(c.mirror).Rot(0)
	mustSend(s, &logv1.VerifyVolumeOp{Name: c.volume().Name})
	c.awaitDifference()

	delayIncoming(s, c.writer, time.Second)
	mustSend(s, &logv1.RepairVolumeOp{Name: c.volume().Name, From: c.writer.NodeName})
	s.MustDo(client.MigrateOffline, "a", nil)
	s.Wait(500 * time.Millisecond)
	require(s, "the repair is cancelled", c.volume().Replication.RepairFrom == 0)
}

// A user gives up the writer's newer data, and its host returns before it is fenced. No write may be lost.
func writerReturnsDuringRecovery(s *sim.Story) {
	c := runCopiedVM(s)
	c.cutStreams()
	c.awaitOutOfSync()

	c.writer.Daemon.Pause()
	awaitSuspect(s, c.writer)
	mustSend(s, &logv1.RecoverVolumeOp{Name: c.volume().Name, From: c.mirror.NodeName})
	c.writer.Daemon.Resume()

	s.Until("the recovery ends", time.Minute, func() bool { return c.volume().Replication.RecoverFrom == 0 })
	require(s, "the writer stays", c.volume().NodeId == c.writer.ID)
	c.finish()
}

// After a failover, a faulty daemon returns to its desired state as a mirror. Only the label then keeps the old writer out.
func oldWriterFindsOldDesiredState(s *sim.Story) {
	c := runCopiedVM(s)
	stopVM(s)
	s.Wait(5 * time.Second)

	// The replication session of a verification has no guest, so the end of the lease does not freeze it.
	file := c.fileOn(c.mirror)
	c.cutStreams()
	mustSend(s, &logv1.VerifyVolumeOp{Name: c.volume().Name})
	s.Wait(500 * time.Millisecond)
	oldDesiredState := file.Desired

	cutLink(s, c.writer, s.Machines[0], time.Hour)
	s.MustDo(client.Start, "a", nil)
	awaitRunningOn(s, c.mirror)
	s.Wait(5 * time.Second)
	stopVM(s)
	s.Wait(5 * time.Second)

	kept := file.Content()
	cutLink(s, c.mirror, s.Machines[0], time.Hour)
	file.KillBlockServers()
	file.Desired = oldDesiredState
	delete(s.Net.Cut, world.Link{From: c.writer.Index, To: c.mirror.Index})
	s.Wait(20 * time.Second)
	require(s, "the file keeps its data", file.Content() == kept)
}

// A VM fails to start and is reassigned to another host, but its host is lost before it confirms that. The guest may have run.
func fenceAfterFailedStarts(s *sim.Story) {
	c := runCopiedVM(s)
	uid := c.volume().Uid
	for range 10 {
		s.ArmFailpoint(c.mirror, "ForkFails")
	}
	s.MustDo(client.MigrateOffline, "a", nil)
	s.Until("the VM is to leave", time.Minute, func() bool { return s.Newest.VMs["a"].Placement.GetUnlessRun() })
	c.mirror.PowerOff()

	awaitRunningOn(s, c.writer)
	require(s, "the VM has its old disk", c.volume().Uid == uid)
}
