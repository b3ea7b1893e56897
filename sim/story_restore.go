package sim

import (
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// RestoreAfter takes a backup and calls change. Then all servers stop, and the operators begin the whole restore.
func (s *Story) RestoreAfter(change func()) {
	s.TakeBackup()
	change()
	s.Heal()
	s.Restore()

	for _, m := range s.Machines {
		if m.IsOnInOldCluster() {
			operator := s.Clients.Operator(m)
			operator.StartTask(operator.RejoinCluster)
		}
	}
	s.Clients.FinishRestore(client.RestoreHabits{})
}

// Restore stops all servers, restores the backup on the first one, and reviews the access.
func (s *Story) Restore() {
	home := s.ServerMachines()[0]
	s.loseServers()
	s.restoreOn(home)
	s.abortIfFailed()
}

// Rejoin switches a machine on, and waits until it has rejoined and reported its files.
func (s *Story) Rejoin(m *world.Machine) {
	m.PowerOn()
	operator := s.Clients.Operator(m)
	operator.StartTask(operator.RejoinCluster)

	s.Until(m.Name+" has rejoined", time.Minute, func() bool {
		return !m.Busy && !s.Newest.Nodes[m.ID].GetHost().GetInventoryPending()
	})
}

// ConfirmOldOff confirms that the machines which have not rejoined are off.
func (s *Story) ConfirmOldOff() { s.mustSucceed(s.Clients.Confirmation()) }

// wantWaiting lets more time pass than any lease of RestoreConfig lasts, after which a VM must still wait for a reason.
func (s *Story) wantWaiting(name string, reason vocab.VMReason) {
	s.Wait(4 * time.Minute)
	if status := s.View().VM(name).GetStatus(); vocab.ReasonOf(status) != reason {
		s.Fail("a story continues", "%s has the status %v, want %s", name, status, reason)
	}
}

func (s *Story) wantRunningOn(name string, want *world.Machine) {
	if _, host := s.AwaitRunning(name); host != want {
		s.Fail("a story continues", "%s runs on %s, want %s", name, host.Name, want.Name)
	}
}

// RestoreConfig is the world of the stories below: the server n1, the host n2, and the spare machine n3, which has no PID namespaces.
func RestoreConfig() Config {
	mix := CalmMix()
	mix.Uncontained = true
	return Config{
		Servers:  1,
		Hosts:    1,
		Spares:   1,
		Mix:      &mix,
		Settings: &logv1.Settings{LongLeaseMs: 30_000, MaxVmLeaseMs: 30_000},
	}
}

// startOnLaterHost takes a backup in which the VM "a" has no host. Then n3 joins, and runs the VM.
func (s *Story) startOnLaterHost(spec *blixardv1.VMSpec) *world.Machine {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Cordon, "n2", nil)
	s.MustDo(client.Create, "a", spec)
	s.TakeBackup()

	s.Inject(fault.Join{Node: 3})
	_, host := s.AwaitRunning("a")
	s.Wait(10 * time.Second)
	return host
}

func diskVM() *blixardv1.VMSpec {
	spec := ImageVM()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	return spec
}

// ProcessOutlivesBackup is a story in which a process survives its daemon and its shim, on a host that the backup lacks.
// No lease ends the process, so no timer may start the VM again.
func ProcessOutlivesBackup(s *Story) {
	later := s.startOnLaterHost(WaitVM())
	s.ArmFailpoint(later, "Orphan")
	s.Inject(fault.Crash{Node: later.Number(), After: time.Hour})
	s.Inject(fault.ShimKill{Node: later.Number()})

	s.Restore()
	s.Rejoin(s.Machines[1])
	s.MustDo(client.Uncordon, "n2", nil)
	s.wantWaiting("a", vocab.RestoreUnconfirmed)
	if !slices.ContainsFunc(later.Guests, (*world.Guest).MayRunCode) {
		s.Fail("a story continues", "the process has not survived")
	}

	s.Rejoin(later)
	s.ConfirmOldOff()
	s.wantRunningOn("a", later)
}

// DiskOnAbsentHost is a story in which a VM has its first disk on a host that the backup lacks, and that is off.
// The VM gets no empty disk, although the backup shows that it has never had one.
func DiskOnAbsentHost(s *Story) {
	later := s.startOnLaterHost(diskVM())
	later.PowerOff()

	s.Restore()
	s.Rejoin(s.Machines[1])
	s.MustDo(client.Uncordon, "n2", nil)
	s.ConfirmOldOff()
	s.wantWaiting("a", vocab.DisksSearched)

	// Other machines may be missing too, so the file needs the admin.
	s.Rejoin(later)
	s.wantWaiting("a", vocab.DisksSearched)
	s.Clients.FinishRestore(client.RestoreHabits{})
	s.wantRunningOn("a", later)
}

// MoveAfterBackup is a story in which a VM moves after the backup, to a host that is off during the confirmation.
// All VMs with disks wait for that host, and then start by themselves.
func MoveAfterBackup(s *Story) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n2", nil)
	s.MustDo(client.Create, "a", diskVM())
	s.MustDo(client.Create, "stays", diskVM())
	s.AwaitRunning("a")
	s.AwaitRunning("stays")
	s.MustDo(client.Uncordon, "n2", nil)
	s.TakeBackup()

	target := s.Machines[1]
	s.MustDo(client.MigrateVM, "a", nil)
	s.Wait(time.Minute)
	s.wantRunningOn("a", target)
	target.PowerOff()

	s.Restore()
	s.ConfirmOldOff()
	s.wantWaiting("a", vocab.DisksSearched)
	s.Rejoin(target)
	s.wantRunningOn("stays", s.Machines[0])
	s.wantRunningOn("a", target)
}

// DisksFromBackups is a story in which the only host with the disks of a VM is lost with the cluster. The VM starts on
// another host, with the data of its backup.
func DisksFromBackups(s *Story) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", diskVM())
	_, lost := s.AwaitRunning("a")
	s.TakeBackup()
	lost.PowerOff()

	s.Restore()
	s.MustDo(client.Uncordon, "n1", nil)
	s.Clients.FinishRestore(client.RestoreHabits{AcceptsEarly: true, HasBackups: true})
	s.wantRunningOn("a", s.Machines[0])
}

// EndsOldVMs is the promise of ForgottenMachine.
const EndsOldVMs = "an old machine that responds after the confirmation ends its VMs"

// NewerDiskIsDeleted is a story in which a drain gives a VM a new disk after the backup, and the VM is then deleted with
// that disk. No label shows this, so the restored VM starts with its orphaned old disk.
func NewerDiskIsDeleted(s *Story) {
	// The disk must be ephemeral, but replace in the backup would leave its choice to an operator.
	temporary := ReplaceVM()
	temporary.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	temporary.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	temporary.DeleteAfterEnd = true
	s.MustDo(client.Create, "a", temporary)
	_, host := s.AwaitRunning("a")
	s.Wait(5 * time.Second)
	s.TakeBackup()

	replace := ReplaceVM()
	replace.MemoryBytes *= 2 // the model of histories expects a new generation from each update
	s.MustDo(client.Update, "a", replace)
	s.mustSucceed(client.NewOperation(&logv1.DrainOp{Name: host.NodeName}))
	s.Wait(time.Minute)
	s.MustDo(client.Delete, "a", nil)
	s.Wait(time.Minute)

	s.Restore()
	s.Rejoin(s.Machines[1])
	s.ConfirmOldOff()
	s.wantRunningOn("a", host)
}

// ForgottenMachine is a story in which the admin removes a host and confirms that it is off, although it still runs a VM.
func ForgottenMachine(s *Story) {
	s.Inject(fault.Settle{Long: 10 * time.Minute})
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", WaitVM())
	_, host := s.AwaitRunning("a")
	s.TakeBackup()

	s.Restore()
	s.MustDo(client.RemoveLostNode, host.NodeName, nil)
	s.wantWaiting("a", vocab.RestoreUnconfirmed)
	if len(host.Guests) == 0 {
		s.Fail("a story continues", "the VM has ended before the confirmation")
	}

	s.ConfirmOldOff()
	s.Wait(30 * time.Second)
	if len(host.Guests) > 0 {
		s.Fail(EndsOldVMs, "%s still runs %s", host.Name, host.Guests[0].Instance)
	}
}
