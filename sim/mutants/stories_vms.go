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

func liveMigration(s *sim.Story) {
	beginMigration(s)
	awaitMigrated(s)
}

// Only the manager keeps this guest from running before the switch. With a disk, the adapter would refuse that too.
func migrationWithoutDisk(s *sim.Story) {
	beginMigrationOf(s, sim.OpenVM())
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

// A new VM waits for the cordoned host that has its volume, although other hosts are free.
func volumeOnCordonedHost(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "a", sim.VolumeVM())
	_, host := s.AwaitRunning("a")
	s.AwaitVolume()
	s.MustDo(client.Delete, "a", nil)
	s.Until("the VM is deleted", time.Minute, func() bool { return s.View() != nil && s.View().VM("a") == nil })

	s.MustDo(client.Cordon, host.Name, nil)
	s.MustDo(client.Create, "b", sim.VolumeVM())
	s.Wait(10 * time.Second)
	s.MustDo(client.Uncordon, host.Name, nil)
	s.AwaitRunning("b")
}

func volumeMigration(s *sim.Story) {
	beginVolumeMigration(s)
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_DONE)
	s.AwaitRunning("a")
}

// A migration fails: the volume stays on the source, and the target keeps no copy.
func volumeStays(s *sim.Story) {
	from, _ := beginVolumeMigration(s)
	s.ArmFailpoint(from, "StreamBreaks")
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_FAILED)
	s.Heal()
	s.CheckEnd()
}

// The target learns late that the volume has moved, and the source learns it at once.
func volumeTargetLags(s *sim.Story) {
	from, to := beginVolumeMigration(s)
	awaitSending(s)
	s.Until("it is handed over", time.Minute, func() bool { return s.HandedOver(from, "a") })
	delayIncoming(s, to, 8*time.Second)
	s.Wait(30 * time.Second)
	s.AwaitRunning("a")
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

// The target has the whole guest, but the source resumes it, and the source's reports are delayed.
func lastPieceLost(s *sim.Story) {
	from, _ := beginMigration(s)
	s.ArmFailpoint(from, "LastPieceLost")
	awaitSending(s)
	delayOutgoing(s, from, 5*time.Second)
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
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

// A migration is cancelled. Both hosts learn that late, and the target keeps reporting its progress.
func cancelMigration(s *sim.Story) {
	from, to := beginMigration(s)
	awaitSending(s)
	delayOutgoing(s, to, 7*time.Second) // its report arrives after the cancellation
	s.Wait(20 * time.Millisecond)       // until the source has the order

	s.Inject(fault.Clog{From: s.Leader().Number(), To: from.Number(), For: 5 * time.Second})
	s.Inject(fault.Clog{From: s.Leader().Number(), To: to.Number(), For: 10 * time.Second})
	s.MustDo(client.CancelMigration, "a", nil)

	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
	s.Heal()
	s.CheckEnd()
}

func releaseDevice(s *sim.Story) {
	s.UploadImage()
	with := func(n uint32) *blixardv1.VMSpec {
		vm := sim.ImageVM()
		vm.OnUpdate = blixardv1.OnUpdate_ON_UPDATE_NEXT_START
		vm.Devices = []*blixardv1.DeviceRequest{{Kind: "gpu", Count: n}}
		return vm
	}

	s.MustDo(client.Create, "a", with(2))
	_, host := s.AwaitRunning("a")
	cordonOthers(s, host)

	s.MustDo(client.Update, "a", with(1))
	s.MustDo(client.Create, "b", with(1))
	s.Wait(20 * time.Second)
	s.MustDo(client.Restart, "a", nil)
	s.AwaitRunning("b")
}

// A VM's virtiofsd crashes, once while the VM runs and once while it is paused. The VM must restart
// each time.
func losesShares(s *sim.Story) {
	s.UploadImage()
	for _, m := range s.Machines {
		s.ArmFailpointFor(m, "ShareLost", 10*time.Second)
		s.ArmFailpointFor(m, "ShareLost", 10*time.Second)
	}

	s.MustDo(client.Create, "a", sim.SharingVM())
	for _, paused := range []bool{false, true} {
		_, host := s.AwaitRunning("a")
		boot := s.Memory("a")
		if paused {
			s.MustDo(client.PauseVM, "a", nil)
		}
		s.Wait(11 * time.Second)
		if s.Memory("a") == boot {
			s.Fail(served, "what served the shares of a on %s has died (paused: %t), and it lives on", host.Name, paused)
		}
		if paused {
			s.MustDo(client.ResumeVM, "a", nil)
		}
	}
	s.AwaitRunning("a")
}

// A daemon crashes during a start from a template. The VM must start again, although its restart policy is
// never.
func crashInTemplateStart(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.TemplateVM())
	_, host := s.AwaitRunning("a")
	s.Until("the template is saved", time.Minute, func() bool { return s.HasTemplate(host) })

	s.ArmFailpointFor(host, "TemplateCrash", 2*time.Second)
	s.MustDo(client.Restart, "a", nil)
	s.Until("the daemon has died of it", time.Minute, func() bool { return host.Daemon == nil })

	s.Wait(40 * time.Second)
	if uid, _ := s.Running("a"); uid == "" {
		s.Fail(resumed, "a does not run on %s, whose daemon has died in its start from a template", host.Name)
	}
}

// A VM crashes after a revert, before the leader has the host's report. The order is still pending,
// and must not be executed again.
func crashAfterRevert(s *sim.Story) {
	s.UploadImage()
	name, host := runOnFollower(s)
	s.MustDo(client.CreateSnapshot, name, nil)
	s.Wait(10 * time.Second)

	boot := s.Memory(name)
	s.MustDo(client.RestoreSnapshot, name, nil)
	dropOutgoing(s, host, 8*time.Second)
	s.Until("it has begun", 4*time.Second, func() bool { return s.Memory(name) != 0 && s.Memory(name) != boot })
	s.Wait(3 * time.Second) // let the guest resume

	s.KillVM(host, name)
	s.Wait(20 * time.Second)
	s.AwaitRunning(name)
}

// runOnFollower creates up to three VMs, until one does not run on the leader. It returns the last one.
func runOnFollower(s *sim.Story) (name string, host *world.Machine) {
	for _, name = range []string{"a", "b", "c"} {
		s.MustDo(client.Create, name, sim.ImageVM())
		_, host = s.AwaitRunning(name)
		if host != s.Leader() {
			break
		}
	}
	return name, host
}

// drainWithoutRoom fills the only host until a VM has to wait, and then drains it.
func drainWithoutRoom(s *sim.Story) {
	spec := sim.ReplaceVM()
	spec.MemoryBytes = s.View().NodeByName("n1").Host.Facts.Capacity.MemoryMib * blixardv1.MiB
	s.MustDo(client.Create, "a", spec)
	s.MustDo(client.Create, "b", spec)
	s.AwaitRunning("a")

	s.Inject(fault.Drained{Node: 1, Parallel: 1, For: 10 * time.Second})
	s.Wait(20 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// The file of a volume vanishes, and then its host restarts.
func volumeVanishes(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "a", sim.VolumeVM())
	_, host := s.AwaitRunning("a")
	s.AwaitVolume()

	s.ArmFailpoint(host, "VolumeGone")
	s.KillVM(host, "a")
	s.Until("the volume is lost", time.Minute, func() bool { return s.View().Volume("vol0").Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST })
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
	s.Wait(time.Minute)
}

// A VM with a disk moves offline to a host that is not a server.
func migrateOfflineToHost(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	spec := sim.MigratableNixVM()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	s.MustDo(client.Create, "a", spec)
	_, from := s.AwaitRunning("a")

	s.MustDo(client.MigrateOffline, "a", nil)
	s.Until("it runs on the other host", 2*time.Minute, func() bool {
		_, at := s.Running("a")
		return at != nil && at != from
	})
}
