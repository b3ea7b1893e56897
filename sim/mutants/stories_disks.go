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

// An update adds a disk, and a rollback follows.
func rollsBack(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.ImageVM())
	s.AwaitRunning("a")
	more := sim.ImageVM()
	more.GetBoot().Disks = append(more.GetBoot().Disks, &blixardv1.Disk{Name: "more", SizeBytes: 64 * blixardv1.MiB})
	s.MustDo(client.Update, "a", more)
	s.MustDo(client.Rollback, "a", nil)
	s.Wait(time.Second)
}

// A disk is missing, and its VM does not start without it.
func loseDisk(s *sim.Story) *world.Machine {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.ImageVM())
	_, host := s.AwaitRunning("a")
	s.Wait(5 * time.Second) // let the host report the disk
	s.MustDo(client.Stop, "a", nil)
	s.ArmFailpoint(host, "DiskGone")
	s.MustDo(client.Start, "a", nil)
	s.Until("its disk is missing", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.VM("a").GetDisks()[0].GetMissing() != ""
	})
	return host
}

// A missing disk reappears after its owner has given it up.
func diskReturnsLate(s *sim.Story) {
	host := loseDisk(s)
	s.MustDo(client.Stop, "a", nil)
	s.MustDo(client.Get, "a", nil)
	s.ArmFailpoint(host, "DiskBack")
	s.MustDo(client.Start, "a", nil)
	s.AwaitRunning("a")
}

// A missing disk reappears, and its owner has not given it up.
func diskReturns(s *sim.Story) {
	s.ArmFailpoint(loseDisk(s), "DiskBack")
	s.AwaitRunning("a")
}

// The owner of a VM adds a disk to the spec as the cluster shows it, and the VM's host is lost.
func addDiskThenLoseHost(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.OpenVM())
	s.AwaitRunning("a")
	spec := logv1.Clone(s.View().VM("a").Spec)
	spec.GetBoot().Disks = sim.ImageVM().GetBoot().Disks
	s.MustDo(client.Update, "a", spec)
	s.MustDo(client.Restart, "a", nil)
	s.Wait(10 * time.Second)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Isolate{Node: host.Number(), For: 2 * time.Minute})
	s.Wait(2 * time.Minute)
}

// The host of a stopped VM is fenced, and returns with the VM's only disk.
func stoppedVMOfFencedHost(s *sim.Story) {
	s.UploadImage()
	vm := sim.ImageVM()
	vm.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.MustDo(client.Create, "a", vm)
	_, host := s.AwaitRunning("a")
	s.MustDo(client.Stop, "a", nil)
	s.Wait(30 * time.Second)
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Wait(90 * time.Second)
}

// beyondRestoreWait outlasts the two minutes that a restored cluster waits for leases of 30 s.
const beyondRestoreWait = 4 * time.Minute

// A VM moves with its disk after the backup from which the cluster is restored. The target
// reports only after the cluster has settled, because an earlier report needs no search.
func migrateAfterBackup(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	vm := sim.ImageVM()
	vm.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	var target *world.Machine
	s.RestoreAfter(func() {
		s.MustDo(client.MigrateVM, "a", nil)
		s.Wait(time.Minute)
		_, target = s.AwaitRunning("a")
	})
	s.Inject(fault.Isolate{Node: target.Number(), For: beyondRestoreWait})
	s.Wait(beyondRestoreWait + 3*time.Minute)
	if uid, _ := s.Running("a"); uid == "" {
		s.Fail(atRest, "the VM does not run, although a member has its newest disk: %v", s.View().VM("a").GetStatus())
	}
}

// A host without hardware ids reboots after the backup, and its VM continues through the restore.
func confirmBootOfBackup(s *sim.Story) {
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Cordon, "n2", nil)
	spec := sim.ReplaceVM()
	spec.Lease = blixardv1.Milliseconds(90_000)
	s.MustDo(client.Create, "a", spec)
	_, host := s.AwaitRunning("a")
	s.RestoreAfter(func() {
		s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
		s.Wait(3 * time.Minute)
		s.AwaitRunning("a")
	})
	s.Until("the cluster settles", time.Minute, func() bool { return s.Newest.Meta != nil && !s.Newest.Meta.Unsettled })
	s.Wait(30 * time.Second)
	s.MustDo(client.ConfirmOff, host.NodeName, nil)
	s.CheckEnd()
}

// A volume is first used after the backup, by a VM that its owner creates again. The volume's host reports late.
func volumeUsedAfterBackup(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	var host *world.Machine
	s.RestoreAfter(func() {
		s.MustDo(client.Cordon, "n1", nil)
		s.MustDo(client.Create, "a", sim.VolumeVM())
		_, host = s.AwaitRunning("a")
		s.Wait(10 * time.Second)
	})
	s.Inject(fault.Isolate{Node: host.Number(), For: beyondRestoreWait})
	s.Wait(10 * time.Second)
	s.MustDo(client.Create, "a", sim.VolumeVM())
	s.Wait(beyondRestoreWait + time.Minute)
	if _, m := s.AwaitRunning("a"); m != host {
		s.Fail(notEmpty, "the VM runs on %s, and %s has its volume", m.Name, host.Name)
	}
}

// migrateWithoutCleanup moves a VM, and keeps the news of the switch from its source.
func migrateWithoutCleanup(s *sim.Story) (target *world.Machine) {
	source := s.StartMigration("a")
	s.Until("it is handed over", time.Minute, func() bool { return s.HandedOver(source, "a") })
	s.Inject(fault.OneWay{From: s.Leader().Number(), To: source.Number(), For: time.Minute})
	s.Until("it runs on the target", time.Minute, func() bool { _, target = s.Running("a"); return target != nil && target != source })
	s.Wait(time.Second)
	return target
}

// The source of a move has its assignments from the restored cluster before the target reports.
func targetReportsLate(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	vm := sim.ImageVM()
	vm.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	var target *world.Machine
	s.RestoreAfter(func() { target = migrateWithoutCleanup(s) })
	s.Inject(fault.Isolate{Node: target.Number(), For: beyondRestoreWait})
	s.Wait(beyondRestoreWait)
	s.CheckEnd()
}

// A VM moves to a host that has joined after the backup. The servers are lost before the source has
// deleted its copy.
func migrateToUnknownHost(s *sim.Story, vm *blixardv1.VMSpec) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	s.Wait(10 * time.Second) // let the host report the data
	s.RestoreAfter(func() {
		s.Inject(fault.Join{Node: 3})
		s.Wait(20 * time.Second)
		migrateWithoutCleanup(s)
	})
	s.CheckEnd()
}

func diskOnUnknownHost(s *sim.Story) {
	vm := sim.ImageVM()
	vm.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	migrateToUnknownHost(s, vm)
}

func volumeOnUnknownHost(s *sim.Story) {
	s.CreateVolume()
	vm := sim.VolumeVM()
	vm.GetBoot().Disks = nil
	migrateToUnknownHost(s, vm)
}

// An update asks for a smaller disk.
func shrinkDisk(s *sim.Story) {
	s.UploadImage()
	vm := sim.ImageVM()
	vm.GetBoot().Disks[0].SizeBytes *= 2
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	s.Submit(client.Update, "a", sim.ImageVM())
	s.Wait(5 * time.Second)
}

// A VM gets a lease of ten minutes and its first host after the backup.
// The host does not respond after the restore.
func ownLeaseAfterBackup(s *sim.Story) {
	createWaitingVM(s)
	var host *world.Machine
	s.RestoreAfter(func() {
		vm := sim.ReplaceVM()
		vm.Lease = blixardv1.Milliseconds(600_000)
		s.MustDo(client.Update, "a", vm)
		s.MustDo(client.Uncordon, "n2", nil)
		_, host = s.AwaitRunning("a")
	})
	s.Inject(fault.Isolate{Node: host.Number(), For: 5 * time.Minute})
	s.Wait(5 * time.Second)
	s.Inject(fault.Settle{MaxVM: 10 * time.Second})
	s.MustDo(client.Uncordon, "n1", nil)
	s.Wait(4 * time.Minute)
}

var uncontainedHost = sim.Config{
	Servers: 1, Hosts: 2, Settings: &logv1.Settings{LongLeaseMs: 30_000, MaxVmLeaseMs: 30_000},
	Mix: func() *sim.Mix {
		m := sim.CalmMix()
		m.Uncontained = true
		return &m
	}(),
}

func createWaitingVM(s *sim.Story) {
	for _, m := range s.Machines {
		s.MustDo(client.Cordon, m.Name, nil)
	}
	s.MustDo(client.Create, "a", sim.ReplaceVM())
}

// startOrphan starts the waiting VM on n3, and kills the daemon and the shim there. The guest continues.
func startOrphan(s *sim.Story) {
	s.MustDo(client.Uncordon, "n3", nil)
	_, host := s.AwaitRunning("a")
	s.Phase = world.Safety // a healed world has no failpoints
	s.ArmFailpoint(host, "Orphan")
	s.Inject(fault.Crash{Node: host.Number(), After: time.Hour})
	s.Inject(fault.ShimKill{Node: host.Number()})
}

// A VM is placed after the backup, and outlives its shim. The host misses the restore.
func orphanAfterBackup(s *sim.Story) {
	createWaitingVM(s)
	s.Wait(5 * time.Second)
	s.TakeBackup()
	startOrphan(s)
	s.Machines[0].StopDaemon(true)
	s.NextGeneration()
	s.RestoreCluster(s.Machines[0], false)
	s.Wait(5 * time.Second)
	s.MustDo(client.Uncordon, "n1", nil)
	s.Wait(4 * time.Minute)
}

// A VM outlives its shim, and its host is removed as lost.
func orphanOnEvictedHost(s *sim.Story) {
	createWaitingVM(s)
	startOrphan(s)
	s.MustDo(client.Uncordon, "n1", nil)
	s.Do(&client.Operation{Verb: client.RemoveLostNode, Name: "n3", Evict: true})
	s.Wait(3 * time.Minute)
}

// The kill time is raised after the backup. A host misses the restore, and its VM is slow to die.
func slowerKillsAfterBackup(s *sim.Story) {
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Cordon, "n2", nil)
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	var host *world.Machine
	s.RestoreAfter(func() {
		s.Inject(fault.Settle{Kill: time.Minute})
		s.Wait(5 * time.Second)
		s.MustDo(client.Uncordon, "n2", nil)
		_, host = s.AwaitRunning("a")
	})
	s.Phase = world.Safety // a healed world has no failpoints
	s.ArmFailpointFor(host, "SlowKill", 59*time.Second)
	s.Inject(fault.Isolate{Node: host.Number(), For: 3 * time.Minute})
	s.MustDo(client.Uncordon, "n1", nil)
	s.Wait(2 * time.Minute)
}

// A host is confirmed to be off in the backup. The host returns, gets a VM, and misses the restore.
func switchedOnAfterBackup(s *sim.Story) {
	host := s.Machines[1]
	s.MustDo(client.Cordon, "n1", nil)
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Minute})
	s.Wait(30 * time.Second)
	s.Do(&client.Operation{Verb: client.ConfirmOff, Name: host.Name, Epoch: 1})
	vm := sim.ReplaceVM()
	vm.Lease = blixardv1.Milliseconds(600_000)
	s.MustDo(client.Create, "a", vm)
	s.Until("the host is off", 20*time.Second, func() bool {
		return s.View().Node(host.ID).Host.EpochState == logv1.EpochState_EPOCH_STATE_OFF
	})
	s.RestoreAfter(func() {
		s.Wait(30 * time.Second)
		s.AwaitRunning("a")
	})
	s.Inject(fault.Isolate{Node: host.Number(), For: 5 * time.Minute})
	s.MustDo(client.Uncordon, "n1", nil)
	s.Clients.ConfirmOldHostsOff()
	s.Wait(time.Minute)
}

// A host reboots after the backup, and its VM then gets a longer lease than in the backup.
func rebootAfterBackup(s *sim.Story) {
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", sim.WaitVM())
	_, host := s.AwaitRunning("a")
	s.RestoreAfter(func() {
		s.Inject(fault.Settle{Long: 10 * time.Minute})
		s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
		s.Wait(time.Minute)
		s.AwaitRunning("a")
	})
	s.Wait(5 * time.Second)
	s.Clients.ConfirmOldHostsOff()
	s.Wait(5 * time.Minute)
}

// A VM is stopped in the backup, and its guest runs through the restore.
func startAfterBackup(s *sim.Story) {
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", sim.WaitVM())
	s.AwaitRunning("a")
	s.MustDo(client.Stop, "a", nil)
	s.Until("it is deallocated", time.Minute, func() bool { return s.View().VM("a").Deallocated })
	s.RestoreAfter(func() {
		s.MustDo(client.Start, "a", nil)
		s.AwaitRunning("a")
	})
	s.Wait(5 * time.Second)
	s.Clients.ConfirmOldHostsOff()
	s.Wait(2 * time.Minute)
}

var shortestLeases = sim.Config{Servers: 1, Hosts: 1, Settings: &logv1.Settings{LongLeaseMs: 20_000, MaxVmLeaseMs: 15_000}}

var shortLongLease = sim.Config{Servers: 1, Hosts: 1, Settings: &logv1.Settings{LongLeaseMs: 30_000}}

// A VM with on_host_loss replace moves offline, and orphans its disk.
func orphansDisk(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.ImageVM())
	s.AwaitRunning("a")
	s.Wait(5 * time.Second)
	s.MustDo(client.MigrateOffline, "a", nil)
	s.Wait(time.Minute)
}

// A VM with on_host_loss replace loses its host, and can't start on the next. The first host returns.
func failoverWithoutStart(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", sim.ImageVM())
	_, host := s.AwaitRunning("a")
	s.Wait(5 * time.Second)
	s.MustDo(client.Uncordon, "n1", nil)
	for range 10 {
		s.ArmFailpoint(s.Machines[0], "ForkFails")
	}
	s.Inject(fault.Isolate{Node: host.Number(), For: 27 * time.Second})
	s.Wait(time.Minute)
}

// A program without on_host_loss has written to its directory, and its host is lost.
func programLosesHost(s *sim.Story) {
	spec, program := sim.OpenVM(), sim.ReplaceVM()
	spec.Hypervisor, spec.Source = program.Hypervisor, program.Source
	s.MustDo(client.Create, "a", spec)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Isolate{Node: host.Number(), For: 2 * time.Minute})
	s.Wait(2 * time.Minute)
}
