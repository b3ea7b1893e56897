package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// Only the manager keeps this guest from running before the switch. With a disk, the adapter would refuse that too.
func migrationWithoutDisk(s *sim.Story) {
	beginMigrationOf(s, sim.OpenVM())
	awaitMigrated(s)
}

// The source's hypervisor is slow to die.
func cloudHypervisorMigrates(s *sim.Story) {
	from, _ := beginMigrationOf(s, sim.NixVM())
	s.ArmFailpointFor(from, "SlowKill", time.Second)
	awaitMigrated(s)
}

func awaitMigrated(s *sim.Story) {
	s.Until("it has moved", time.Minute, func() bool { return s.Migration("a").GetState() == logv1.MigrationState_MIGRATION_STATE_DONE })
	s.AwaitRunning("a")
}

// beginMigration starts a live migration between two followers, so that their messages to and from
// the leader can be delayed.
func beginMigration(s *sim.Story) (from, to *world.Machine) {
	return beginMigrationOf(s, sim.ImageVM())
}

func beginMigrationOf(s *sim.Story, spec *blixardv1.VMSpec) (from, to *world.Machine) {
	s.UploadImage()
	leader := s.Leader()
	s.MustDo(client.Cordon, leader.Name, nil)
	s.MustDo(client.Create, "a", spec)
	s.AwaitRunning("a")
	return startMigration(s)
}

// startMigration starts a live migration of the running VM a, and waits until it has a target.
func startMigration(s *sim.Story) (from, to *world.Machine) {
	from = s.StartMigration("a")
	s.Until("it has a target", time.Minute, func() bool {
		to = s.MigrationPeer("a")
		return to != nil
	})
	return from, to
}

// beginVolumeMigration is beginMigration for a VM with a volume.
func beginVolumeMigration(s *sim.Story) (from, to *world.Machine) {
	s.UploadImage()
	s.CreateVolume()
	leader := s.Leader()
	s.MustDo(client.Cordon, leader.Name, nil)
	s.MustDo(client.Create, "a", sim.VolumeVM())
	s.AwaitRunning("a")
	s.AwaitVolume()
	return startMigration(s)
}

func awaitMigration(s *sim.Story, state logv1.MigrationState) {
	s.Until("its move has ended", 3*time.Minute, func() bool { return s.Migration("a").GetState() == state })
}

// The target loses power after the switch, before its guest has written anything.
func volumeLosesPower(s *sim.Story) {
	from, to := beginVolumeMigration(s)
	awaitSending(s)
	s.Until("it is handed over", time.Minute, func() bool { return s.HandedOver(from, "a") })
	delayIncoming(s, to, 8*time.Second)
	s.Until("it has switched", time.Minute, func() bool {
		return s.Migration("a").GetState() >= logv1.MigrationState_MIGRATION_STATE_SWITCHED
	})

	s.Inject(fault.PowerLoss{Node: to.Number(), For: 3 * time.Second})
	s.Wait(2 * time.Minute)
	s.Heal()
	s.CheckEnd()
}

func awaitSending(s *sim.Story) {
	s.Until("it is sent", time.Minute, func() bool {
		return s.Migration("a").GetState() == logv1.MigrationState_MIGRATION_STATE_SENDING
	})
}

// migrateUntilHandover runs a migration up to the handover, while the target's reports are delayed.
func migrateUntilHandover(s *sim.Story) (from, to *world.Machine) {
	from, to = beginMigration(s)
	awaitSending(s)
	delayOutgoing(s, to, 7*time.Second)
	s.Until("it is handed over", time.Minute, func() bool { return s.HandedOver(from, "a") })
	return from, to
}

// The source's guest is killed between the handover and the switch.
func sourceDiesHandedOver(s *sim.Story) {
	from, _ := migrateUntilHandover(s)
	s.KillVM(from, "a")
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
}

// The target's loaded guest is killed before the switch.
func targetDiesLoaded(s *sim.Story) {
	_, to := migrateUntilHandover(s)
	s.Wait(500 * time.Millisecond)
	s.KillVM(to, "a")
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
}

// A source loses its record after the handover. Its next daemon stores a substitute, and crashes too.
func sourceLosesRecord(s *sim.Story) {
	from, _ := migrateUntilHandover(s)
	s.ArmFailpoint(from, "RecordLost")
	for range 2 {
		s.Inject(fault.Crash{Node: from.Number(), After: 100 * time.Millisecond})
		s.Wait(8 * time.Second)
	}
	s.Wait(time.Minute)
	s.AwaitRunning("a")
}

// A migration is cancelled after the handover.
func cancelAfterHandover(s *sim.Story) {
	from, _ := migrateUntilHandover(s)
	s.Until("the state has the hand-over", time.Minute, func() bool {
		return s.Migration("a").GetState() == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	})

	op := s.Submit(client.CancelMigration, "a", nil)
	s.Until("there is an answer", time.Minute, op.Ended)
	if op.Error == nil {
		s.Fail("what has left is not called back", "a move from %s is called off after its hand-over", from.Name)
	}
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
}

// The file of a volume vanishes. Its VM is deleted, whose record would remember the volume, and then its host restarts.
func volumeVanishes(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "a", sim.VolumeVM())
	_, host := s.AwaitRunning("a")
	s.AwaitVolume()

	s.ArmFailpoint(host, "VolumeGone")
	s.KillVM(host, "a")
	s.Until("the volume is lost", time.Minute, func() bool { return s.View().Volume("vol0").Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST })

	s.MustDo(client.Delete, "a", nil)
	s.Until("the VM is gone", time.Minute, func() bool { return s.Newest.VMs["a"] == nil })
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
	s.Wait(time.Minute)
}
